"""Which items have a private host. These tests only read text."""

import pytest

from coterie.lists.private_hosts import has_private_host

PRIVATE = [
    "http://localhost/",
    "HTTPS://LocalHost.:8443/admin",
    "http://app.localhost?x",
    "http://127.0.0.1:8080",
    "http://10.1.2.3/",
    "http://172.16.0.1/",
    "http://192.168.1.1#top",
    "http://169.254.1.1/",
    "http://100.64.0.1/",
    "http://0.0.0.0/",
    "http://[::1]:80/",
    "http://[fd00::1]/",
    "http://[fe80::1%25eth0]/",
    "http://[::ffff:10.0.0.1]/",
    "http://127.1/",
    "http://2130706433/",
    "http://0x7f.0.0.1/",
    "http://0300.0250.0.1/",
    "http://%31%32%37.0.0.1/",
    "http://example.org@10.0.0.1/",
    r"http://example.org\@10.0.0.1/",
    r"http://10.0.0.1\@example.org/",
    "http://an example@10.0.0.1/",
    "http:/10.0.0.1/",
    "http:///10.0.0.1/",
    "//10.0.0.1/page",
    "ftp://10.0.0.1/",
    "localhost:8000/page",
    "10.0.0.1/?next=http://example.org/",
    "2 http://10.0.0.1/",
    "https://example.org http://10.0.0.1",
    r'{"from":"https://example.org/","url":"http://10.0.0.1"}',
]
PUBLIC = [
    "https://example.org/",
    "https://example.org/?next=http://localhost/",
    "https://example.org/10.0.0.1",
    "https://localhost.example.org/",
    "https://10.example.org/",
    "https://localhost:secret@example.org/",
    "http://8.8.8.8/",
    "http://172.32.0.1/",
    "http://[2606:4700::1]/",
    "http://[broken/",
    "http://",
    "file:///data/page.html",
    "example.org/localhost",
    "localhost.html",
    "10",
    "10.1",
    "10.0.0.1.tar.gz",
    "/page",
]


@pytest.mark.parametrize(
    "item", [*PRIVATE, "http://\N{CIRCLED DIGIT ONE}0\N{IDEOGRAPHIC FULL STOP}0.0.1/", f"http://{'u' * 999}@10.0.0.1/"]
)
def test_a_private_host_is_found_in_any_spelling(item: str) -> None:
    assert has_private_host(item)


@pytest.mark.parametrize("item", [*PUBLIC, "", "http://a\0b/", "http://\udc80/"])
def test_other_items_have_none(item: str) -> None:
    assert not has_private_host(item)
