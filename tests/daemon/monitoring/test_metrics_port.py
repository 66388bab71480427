"""The metrics on a TCP port: for Prometheus, and for nobody without the token."""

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

from coterie.monitoring.metrics_server import TOKEN_FILE, MetricsServer, read_token
from coterie_protocols.errors import UserError

TOKEN = "0123456789abcdef"
RIGHT = {"authorization": f"Bearer {TOKEN}"}


def exposition() -> bytes:
    return b"coterie_events 7\n"


def certify(folder: Path) -> tuple[Path, Path]:
    """A certificate for 127.0.0.1 that signs itself, and its key."""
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
    pem, private = folder / "tls.pem", folder / "tls.key"
    pem.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    form = serialization.PrivateFormat.PKCS8
    private.write_bytes(key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption()))
    return pem, private


@pytest.mark.parametrize(
    ("method", "path", "headers", "status"),
    [
        ("GET", "/metrics", RIGHT, 200),
        ("GET", "/metrics", {}, 401),
        ("GET", "/metrics", {"authorization": f"Bearer {TOKEN}x"}, 401),
        ("GET", "/metrics", {"authorization": TOKEN}, 401),
        ("GET", "/v1/status", {}, 401),
        ("GET", "/v1/status", RIGHT, 404),
        ("POST", "/metrics", RIGHT, 404),
    ],
)
async def test_the_token_opens_the_metrics_and_nothing_else(
    nursery: trio.Nursery, method: str, path: str, headers: dict[str, str], status: int
) -> None:
    port = await nursery.start(MetricsServer("127.0.0.1:0", TOKEN, exposition).run)
    async with httpx.AsyncClient(trust_env=False) as http:
        for _ in range(2):  # each look has a connection of its own
            answer = await http.request(method, f"http://127.0.0.1:{port}{path}", headers=headers)
            assert answer.status_code == status
            assert (answer.content == exposition()) == (status == 200)


async def test_it_speaks_tls_with_the_certificate_as_it_is_now(nursery: trio.Nursery, tmp_path: Path) -> None:
    metrics = MetricsServer("127.0.0.1:0", TOKEN, exposition, *certify(tmp_path))
    metrics.check()
    port = await nursery.start(metrics.run)
    for _ in range(3):
        trusted = ssl.create_default_context(cafile=str(tmp_path / "tls.pem"))
        async with httpx.AsyncClient(trust_env=False, verify=trusted) as http:
            answer = await http.get(f"https://127.0.0.1:{port}/metrics", headers=RIGHT)
        assert answer.content == exposition()
        certify(tmp_path)  # renewed, and no restart
        async with httpx.AsyncClient(trust_env=False) as http:
            with pytest.raises(httpx.TransportError):  # who speaks no TLS gets no word, and others still do
                await http.get(f"http://127.0.0.1:{port}/metrics", headers=RIGHT)


async def test_an_address_that_is_taken_leaves_the_daemon_at_work(nursery: trio.Nursery) -> None:
    port = await nursery.start(MetricsServer("127.0.0.1:0", TOKEN, exposition).run)
    assert await nursery.start(MetricsServer(f"127.0.0.1:{port}", TOKEN, exposition).run) == 0


def test_a_certificate_that_cannot_be_used_is_told_at_the_start(tmp_path: Path) -> None:
    pem, key = certify(tmp_path)
    key.write_text("no key")
    with pytest.raises(UserError, match="the certificate of the metrics cannot be used"):
        MetricsServer("127.0.0.1:0", TOKEN, exposition, pem, key).check()


def test_the_daemon_makes_a_token_that_stays(tmp_path: Path) -> None:
    token = read_token(None, tmp_path)
    assert len(token) > 40
    assert read_token(None, tmp_path) == token
    assert (tmp_path / TOKEN_FILE).stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(("text", "why"), [(None, "No such file"), ("short\n", "less than 16"), ("é" * 20, "ASCII")])
def test_a_token_file_that_is_no_use_is_told_at_the_start(tmp_path: Path, text: str | None, why: str) -> None:
    file = tmp_path / "token"
    if text is not None:
        file.write_text(text)
    with pytest.raises(UserError, match=why) as caught:
        read_token(file, tmp_path)
    assert "openssl rand" in caught.value.hint
