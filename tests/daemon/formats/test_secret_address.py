"""Tests addresses that are secrets: what of them is shown, and where they may stand."""

from pathlib import Path

import pytest

from coterie.formats.secret_url import read_secret, redact_url, redact_url_parts
from coterie_protocols.errors import UserError


@pytest.mark.parametrize(
    ("address", "shown"),
    [
        ("https://anna:pw@hooks.example.com:8443/T0/B0?key=x#y", "https://hooks.example.com:8443/…"),
        ("http://[2001:db8::1]:80/x", "http://[2001:db8::1]:80/…"),
        ("slack://T0/B0/x", "slack://…"),
        ("env:HOOK", "env:HOOK"),
        ("file:/etc/hook", "file:/etc/hook"),
        ("no address", "…"),
        ("", ""),
    ],
)
def test_the_service_is_shown_and_nothing_else(address: str, shown: str) -> None:
    assert redact_url(address) == shown


def test_a_secret_stands_in_the_setting_a_variable_or_a_file(tmp_path: Path) -> None:
    (tmp_path / "hook").write_text("https://b\n")
    assert read_secret("https://a", {}) == "https://a"
    assert read_secret("env:HOOK", {"HOOK": " https://c "}) == "https://c"
    assert read_secret(f"file:{tmp_path}/hook", {}) == "https://b"


@pytest.mark.parametrize("text", ["env:HOOK", "file:/nonexistent/hook"])
def test_where_there_is_none_the_error_says_what_to_do(text: str) -> None:
    with pytest.raises(UserError) as caught:
        read_secret(text, {})
    assert "HOOK" in caught.value.hint or "/nonexistent/hook" in caught.value.hint


def test_what_a_service_repeats_of_its_address_is_hidden() -> None:
    address = "https://anna:pass%20word@hooks.example.com/services/T0KEN123?key=sesame"
    said = "Cannot POST /services/T0KEN123?key=sesame as pass word at hooks.example.com"
    assert redact_url_parts(said, address) == "Cannot POST /…/…?key=… as … at hooks.example.com"
