"""Tests for loading a GitHub App's private key and signing JWTs with it."""

import base64
import json
import textwrap

import httpx
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)

from coterie.cli.admin.doctor_checks import _check_settings
from coterie.forge.client.clients import ForgeClients
from coterie.forge.credentials.app_key import AppKey, read_app_key
from coterie.forge.hosts import apply_kind, parse_host
from coterie_protocols.errors import UserError

KEY = rsa.generate_private_key(65537, 2048)
NOW_S = 1_700_000_000


def export_key(key_format, password=None, key=KEY):
    encryption = BestAvailableEncryption(password) if password else NoEncryption()
    return key.private_bytes(Encoding.PEM, key_format, encryption)


PKCS1 = export_key(PrivateFormat.TraditionalOpenSSL)
PKCS8 = export_key(PrivateFormat.PKCS8)
OPENSSH = export_key(PrivateFormat.OpenSSH)
VALID_FILES = {
    "pkcs1": PKCS1,
    "pkcs8": PKCS8,
    "openssh": OPENSSH,
    "crlf": PKCS1.replace(b"\n", b"\r\n"),
    "openssh-crlf": OPENSSH.replace(b"\n", b"\r\n"),
    "cr": PKCS1.replace(b"\n", b"\r"),
    "bom": b"\xef\xbb\xbf" + PKCS1,
    "no-final-newline": PKCS1.rstrip(),
    "blank-lines": PKCS1.replace(b"\n", b" \n\n"),
    "indented": textwrap.indent(PKCS1.decode(), "  ").encode(),
    "one-line": PKCS1.replace(b"\n", b" "),
    "mislabeled": PKCS8.replace(b"PRIVATE KEY", b"RSA PRIVATE KEY"),
}
INVALID_FILES = {
    "empty": (b"", "does not contain a valid private key"),
    "binary": (bytes(range(256)), "does not contain a valid private key"),
    "truncated": (PKCS1[:400] + PKCS1[-100:], "does not contain a valid private key"),
    "truncated-openssh": (OPENSSH[:400] + OPENSSH[-100:], "does not contain a valid private key"),
    "public": (KEY.public_key().public_bytes(Encoding.PEM, PublicFormat.PKCS1), "does not contain a valid private key"),
    "elliptic-curve": (export_key(PrivateFormat.PKCS8, key=ec.generate_private_key(ec.SECP256R1())), "not an RSA key"),
    "encrypted-pkcs1": (export_key(PrivateFormat.TraditionalOpenSSL, b"secret"), "is encrypted"),
    "encrypted-pkcs8": (export_key(PrivateFormat.PKCS8, b"secret"), "is encrypted"),
}


def load_app(directory, content):
    path = directory / "app.pem"
    path.write_bytes(content)
    return read_app_key("123", path, lambda: NOW_S * 1000)


def decode_base64url(text):
    return base64.urlsafe_b64decode(text + "==")


@pytest.mark.parametrize("name", VALID_FILES)
def test_valid_key_file_is_loaded(tmp_path, name):
    assert load_app(tmp_path, VALID_FILES[name]).key.private_numbers() == KEY.private_numbers()


@pytest.mark.parametrize("name", INVALID_FILES)
def test_invalid_key_file_is_rejected(tmp_path, name):
    content, message = INVALID_FILES[name]
    with pytest.raises(UserError, match=message):
        load_app(tmp_path, content)


def test_missing_key_file_is_reported(tmp_path):
    with pytest.raises(UserError, match=r"cannot read .*missing\.pem"):
        read_app_key("123", tmp_path / "missing.pem", lambda: 0)


async def test_requests_carry_a_valid_rs256_jwt(tmp_path):
    jwts = []

    def respond(request):
        jwts.append(request.headers["authorization"].split()[-1])
        return httpx.Response(200, json={"id": 1, "token": "token", "expires_at": "2030-01-01T00:00:00Z"})

    async with httpx.AsyncClient(transport=httpx.MockTransport(respond)) as http:
        await load_app(tmp_path, PKCS1).get_token("acme/app", parse_host("github.com", {}), http)

    header, claims, signature = jwts[0].split(".")
    KEY.public_key().verify(decode_base64url(signature), f"{header}.{claims}".encode(), padding.PKCS1v15(), SHA256())
    assert json.loads(decode_base64url(header)) == {"alg": "RS256", "typ": "JWT"}
    assert json.loads(decode_base64url(claims)) == {"iat": NOW_S - 60, "exp": NOW_S + 540, "iss": "123"}


@pytest.mark.parametrize(
    ("app_url", "is_sent"),
    [("https://ghe.test", True), ("", True), ("https://other.test", False), ("http://ghe.test", False)],
)
async def test_the_jwt_is_sent_only_to_the_apps_host(app_url, is_sent, monkeypatch):
    credentials = []

    def respond(request):
        credentials.append(request.headers.get("authorization"))
        return httpx.Response(200, json={"id": 1, "token": "token", "expires_at": "2030-01-01T00:00:00Z"})

    monkeypatch.setattr("coterie.forge.credentials.tokens.read_gh_token", lambda _: "")
    app, host = AppKey("123", KEY, lambda: NOW_S * 1000, app_url), apply_kind(parse_host("ghe.test", {}), "github")
    async with httpx.AsyncClient(transport=httpx.MockTransport(respond)) as http:
        api = await ForgeClients({}, http, app).get(host, repository="acme/app")
        if not is_sent:
            with pytest.raises(UserError, match="does not belong"):
                await app.create_scoped_token("acme/app", {}, host, http)
    assert (any(credentials), api.token is not None) == (is_sent, is_sent)


@pytest.mark.parametrize(("setting", "url"), [("", ""), (", app_host: GHE.test", "https://ghe.test")])
def test_doctor_asks_for_the_apps_host(tmp_path, setting, url):
    (key := tmp_path / "app.pem").write_bytes(PKCS1)
    key.chmod(0o600)
    (config := tmp_path / "coterie.yaml").write_text(f"github: {{app_id: 55, app_key: {key}{setting}}}")
    check, settings = _check_settings(config)
    assert (settings.github.app_host, "github.app_host" in repr(check)) == (url, not url)
