"""The exceptions to the strict sandbox's firewall: name servers, package mirrors and what the owner lists."""

import re
import socket
from collections.abc import Iterable, Iterator
from contextlib import suppress
from glob import glob
from ipaddress import ip_network
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import trio

from coterie.formats.hosts import parse_destination
from coterie.sandbox.network.firewall import DNS_PORT
from coterie.sandbox.network.network_config import Destination

LOOKUP_S_MAX: Final = 3.0
_URL: Final = re.compile(r"https?://[^\s\"',|;]+")
_SYSTEM_MIRROR_FILES: Final = (
    *("/etc/apt/sources.list", "/etc/apt/sources.list.d/*.list", "/etc/apt/sources.list.d/*.sources"),
    *("/etc/apt/mirrors/*", "/etc/pip.conf", "/etc/npmrc", "/usr/etc/npmrc", "/usr/local/etc/npmrc"),
)
_NOT_A_MIRROR: Final = re.compile(r"^\s*(?:[#;]|[\w-]*proxy\s*[=:]).*", re.MULTILINE)
"""Comments and proxies. A proxy would connect the job to any address."""
_NAME_SERVER: Final = re.compile(r"^nameserver\s+([0-9a-fA-F.:]+)", re.MULTILINE)


async def resolve_destinations(listed: Iterable[str], mirror_settings: Iterable[str]) -> tuple[Destination, ...]:
    """Return what an untrusted job may reach. A name that cannot be resolved in time is omitted.

    `mirror_settings` are the values and files that select the user's package mirrors.
    """
    texts = (*mirror_settings, *_read_files(_SYSTEM_MIRROR_FILES))
    hosts = {*map(parse_destination, listed), *(host for text in texts for host in _find_mirrors(text))}
    name_servers = _NAME_SERVER.findall("".join(_read_files(("/etc/resolv.conf",))))
    # The job's first name server forwards to a resolver on the loopback interface.
    hosts |= {(address, DNS_PORT) for address in name_servers if not address.startswith(("127.", "::1"))}
    destinations: set[Destination] = set()

    async def resolve(host: str, port: int) -> None:
        try:
            destinations.add((str(ip_network(host)), port))
        except ValueError:
            with suppress(OSError, UnicodeError):
                for *_, address in await trio.socket.getaddrinfo(host, None, type=socket.SOCK_STREAM):
                    destinations.add((str(ip_network(str(address[0]).partition("%")[0])), port))

    with trio.move_on_after(LOOKUP_S_MAX):
        async with trio.open_nursery() as nursery:
            for host, port in hosts:
                nursery.start_soon(resolve, host, port)
    return tuple(sorted(destinations))


def _find_mirrors(text: str) -> Iterator[tuple[str, int]]:
    for url in _URL.findall(_NOT_A_MIRROR.sub("", text)):
        with suppress(ValueError):  # the package manager cannot use this URL either
            parts = urlsplit(url)
            if parts.hostname:
                yield parts.hostname, parts.port or (443 if parts.scheme == "https" else 80)


def _read_files(patterns: Iterable[str]) -> Iterator[str]:
    for file in (file for pattern in patterns for file in glob(pattern)):
        with suppress(OSError):
            yield Path(file).read_text(encoding="utf-8", errors="replace")
