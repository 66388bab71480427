"""Tests for the TCP metrics server, which requires a bearer token."""

import ssl
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

import httpx
import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from coterie.features.monitoring.metrics_server import TOKEN_FILE, MetricsServer, read_token
from coterie_protocols.errors import UserError

TOKEN = "0123456789abcdef"
AUTHORIZED = {"authorization": f"Bearer {TOKEN}"}


def render_metrics() -> bytes:
    return b"coterie_events 7\n"


def write_certificate(directory: Path) -> tuple[Path, Path]:
    """Write a self-signed certificate for 127.0.0.1 and its key, and return both paths."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "metrics")])
    now = datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + timedelta(days=1))
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem, private = directory / "tls.pem", directory / "tls.key"
    pem.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    key_format = serialization.PrivateFormat.PKCS8
    private.write_bytes(key.private_bytes(serialization.Encoding.PEM, key_format, serialization.NoEncryption()))
    return pem, private


@pytest.mark.parametrize(
    ("method", "path", "headers", "status"),
    [
        ("GET", "/metrics", AUTHORIZED, 200),
        ("GET", "/metrics", {}, 401),
        ("GET", "/metrics", {"authorization": f"Bearer {TOKEN}x"}, 401),
        ("GET", "/metrics", {"authorization": TOKEN}, 401),
        ("GET", "/v1/status", {}, 401),
        ("GET", "/v1/status", AUTHORIZED, 404),
        ("POST", "/metrics", AUTHORIZED, 404),
    ],
)
async def test_the_token_grants_access_only_to_the_metrics(
    nursery: trio.Nursery, method: str, path: str, headers: dict[str, str], status: int
) -> None:
    port = await nursery.start(MetricsServer("127.0.0.1:0", TOKEN, render_metrics).run)
    async with httpx.AsyncClient(trust_env=False) as http:
        for _ in range(2):  # Each scrape uses a new connection.
            response = await http.request(method, f"http://127.0.0.1:{port}{path}", headers=headers)
            assert response.status_code == status
            assert (response.content == render_metrics()) == (status == 200)


async def test_tls_uses_the_current_certificate(nursery: trio.Nursery, tmp_path: Path) -> None:
    metrics = MetricsServer("127.0.0.1:0", TOKEN, render_metrics, *write_certificate(tmp_path))
    metrics.check()
    port = await nursery.start(metrics.run)
    for _ in range(3):
        trusted = ssl.create_default_context(cafile=str(tmp_path / "tls.pem"))
        async with httpx.AsyncClient(trust_env=False, verify=trusted) as http:
            response = await http.get(f"https://127.0.0.1:{port}/metrics", headers=AUTHORIZED)
        assert response.content == render_metrics()
        write_certificate(tmp_path)  # Renew the certificate without a restart.
        async with httpx.AsyncClient(trust_env=False) as http:
            with pytest.raises(httpx.TransportError):  # A plaintext client fails without affecting others.
                await http.get(f"http://127.0.0.1:{port}/metrics", headers=AUTHORIZED)


async def test_an_address_in_use_does_not_stop_the_daemon(nursery: trio.Nursery) -> None:
    port = await nursery.start(MetricsServer("127.0.0.1:0", TOKEN, render_metrics).run)
    assert await nursery.start(MetricsServer(f"127.0.0.1:{port}", TOKEN, render_metrics).run) == 0


def test_an_invalid_certificate_is_reported_at_startup(tmp_path: Path) -> None:
    pem, key = write_certificate(tmp_path)
    key.write_text("no key")
    with pytest.raises(UserError, match="cannot load the metrics certificate"):
        MetricsServer("127.0.0.1:0", TOKEN, render_metrics, pem, key).check()


def test_the_generated_token_is_persisted(tmp_path: Path) -> None:
    token = read_token(None, tmp_path)
    assert len(token) > 40
    assert read_token(None, tmp_path) == token
    assert (tmp_path / TOKEN_FILE).stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    ("text", "message"), [(None, "No such file"), ("short\n", "shorter than 16"), ("é" * 20, "ASCII")]
)
def test_an_invalid_token_file_is_reported_at_startup(tmp_path: Path, text: str | None, message: str) -> None:
    file = tmp_path / "token"
    if text is not None:
        file.write_text(text)
    with pytest.raises(UserError, match=message) as caught:
        read_token(file, tmp_path)
    assert "openssl rand" in caught.value.hint
