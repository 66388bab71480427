"""Tests reading and redacting secret URLs."""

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
def test_redacted_url_shows_only_the_service(address: str, shown: str) -> None:
    assert redact_url(address) == shown


def test_reads_a_secret_from_a_literal_variable_or_file(tmp_path: Path) -> None:
    (tmp_path / "hook").write_text("https://b\n")
    assert read_secret("https://a", {}) == "https://a"
    assert read_secret("env:HOOK", {"HOOK": " https://c "}) == "https://c"
    assert read_secret(f"file:{tmp_path}/hook", {}) == "https://b"


@pytest.mark.parametrize("text", ["env:HOOK", "file:/nonexistent/hook"])
def test_missing_secret_error_has_a_hint(text: str) -> None:
    with pytest.raises(UserError) as caught:
        read_secret(text, {})
    assert "HOOK" in caught.value.hint or "/nonexistent/hook" in caught.value.hint


def test_redacts_url_parts_echoed_by_a_service() -> None:
    address = "https://anna:pass%20word@hooks.example.com/services/T0KEN123?key=sesame"
    response = "Cannot POST /services/T0KEN123?key=sesame as pass word at hooks.example.com"
    assert redact_url_parts(response, address) == "Cannot POST /…/…?key=… as … at hooks.example.com"
