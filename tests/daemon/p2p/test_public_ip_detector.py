"""Tests for `PublicIPDetector` without a daemon, against lookup services on loopback."""

import asyncio  # noqa: TID251 - users' scripts call the detector from asyncio
from pathlib import Path

import pytest
import trio

from coterie.p2p import BootstrapSystem, PublicIPDetector
from coterie.settings.declarations import IP_SERVICES
from support.fake_web_server import Reply, serve_fake_web

PUBLIC_IP, OTHER_IP = "192.88.99.7", "192.88.99.8"
DEFAULT_SERVICES = tuple(PublicIPDetector.DEFAULT_SERVICES)


@pytest.fixture(autouse=True)
def offline(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COTERIE_SOCKET", str(tmp_path / "none"))
    monkeypatch.setattr(PublicIPDetector, "DEFAULT_SERVICES", [])


def answer(address: str) -> Reply:
    return Reply(chunks=(f"{address}\n".encode(),))


def test_only_the_detector_defaults_to_the_dual_stack_service() -> None:
    assert set(DEFAULT_SERVICES) - set(IP_SERVICES) == {"https://api64.ipify.org"}
    assert set(IP_SERVICES) - set(DEFAULT_SERVICES) == {"https://api6.ipify.org"}


async def test_default_services_are_queried_and_cached() -> None:
    addresses = iter((PUBLIC_IP, OTHER_IP, PUBLIC_IP))
    async with serve_fake_web(lambda _: answer(next(addresses))) as web:
        PublicIPDetector.DEFAULT_SERVICES.append(f"{web.url}/?format=text")
        detector = PublicIPDetector()
        assert await detector.get_public_ip() == await detector.get_public_ip() == detector.get_public_ip() == PUBLIC_IP
        assert await detector.get_public_ip(force_refresh=True) == OTHER_IP
        assert (await BootstrapSystem().bootstrap())["public_ip"] == PUBLIC_IP
        assert [request.target for request in web.requests] == ["/?format=text"] * 3


async def test_plain_calls_and_asyncio_get_the_address() -> None:
    async with serve_fake_web(lambda _: answer(PUBLIC_IP)) as web, serve_fake_web(lambda _: answer(OTHER_IP)) as other:

        async def gather() -> list[str]:
            return await asyncio.gather(*(PublicIPDetector([url]).get_public_ip() for url in (web.url, other.url)))

        def script() -> None:
            assert PublicIPDetector([web.url]).get_public_ip(prefer_ipv6=True) == PUBLIC_IP
            assert asyncio.run(PublicIPDetector(web.url).get_public_ip()) == PUBLIC_IP
            assert asyncio.run(gather()) == [PUBLIC_IP, OTHER_IP]

        await trio.to_thread.run_sync(script)


async def test_services_that_fail_or_disagree_give_none(capsys: pytest.CaptureFixture[str]) -> None:
    replies = {"/a": answer(PUBLIC_IP), "/b": answer(OTHER_IP), "/c": answer("<html>")}
    async with serve_fake_web(lambda request: replies[request.target]) as web:
        assert await PublicIPDetector([web.url + path for path in replies]).get_public_ip() is None
        assert len(web.requests) == len(replies)
    assert capsys.readouterr().out == ""


@pytest.mark.parametrize("service", ["127.0.0.1", "ftp://127.0.0.1", "http://"])
def test_invalid_service_is_rejected(service: str) -> None:
    with pytest.raises(ValueError, match="expected a URL"):
        PublicIPDetector([service]).get_public_ip()
