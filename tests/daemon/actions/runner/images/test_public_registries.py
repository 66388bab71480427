"""Tests which registries' images may be copied between cache scopes."""

import socket

import pytest
import trio

from coterie.actions.runner.images.images import has_public_registry

ADDRESSES = {
    "public.test": ["1.2.3.4", "2600::1"],
    "alias.test": ["127.0.1.1"],
    "lan.test": ["192.168.1.2"],
    "vpn.test": ["100.64.0.1"],
    "mixed.test": ["1.2.3.4", "::1"],
}


async def resolve(host: str, *_: object, **__: object) -> list[tuple[object, ...]]:
    if host not in ADDRESSES:
        raise socket.gaierror(socket.EAI_NONAME, "unknown name")
    return [(0, 0, 0, "", (address, 0)) for address in ADDRESSES[host]]


async def test_only_a_registry_on_the_internet_is_public(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("trio.socket.getaddrinfo", resolve)
    prefixes = ("team", *ADDRESSES, "public.test:443", "public.test:5000", "unknown.test")
    public = [prefix for prefix in prefixes if await has_public_registry(f"{prefix}/app:1")]
    assert public == ["team", "public.test", "public.test:443"]


async def test_a_registry_is_not_public_if_the_resolver_does_not_answer(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.abc.Clock
) -> None:
    async def hang(*_: object, **__: object) -> None:
        await trio.sleep_forever()

    monkeypatch.setattr("trio.socket.getaddrinfo", hang)
    with trio.fail_after(60):
        assert not await has_public_registry("public.test/app:1")
