"""Resolves the host names in /dns, /dns4 and /dns6 addresses.

py-libp2p's resolver is not used, because it ignores both /etc/hosts and the `dns_server` setting.
"""

import socket
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import dns.asyncresolver
import dns.exception
import trio

HOSTS_FILE: Final = Path("/etc/hosts")
LOOKUP_TIMEOUT_S: Final = 5.0
IPS_MAX: Final = 4
IP_VERSIONS: Final = {"dns": (4, 6), "dns4": (4,), "dns6": (6,)}
"""The IP versions that each multiaddr protocol stands for."""


async def resolve_host(protocol: str, name: str, server: str | None) -> tuple[str, ...]:
    """Return the IP addresses of a host, IPv4 first. Raise OSError if there are none.

    Without `server`, use the system's resolver. Otherwise use /etc/hosts, and then that DNS server.
    """
    versions = IP_VERSIONS[protocol]
    if server is None:
        try:
            found = [str(info[4][0]) for info in await trio.socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)]
        except (OSError, UnicodeError) as error:
            raise OSError(f"cannot resolve {name}: {getattr(error, 'strerror', error)}") from None
        ips = _select_ips(found, versions)
    else:
        ips = _select_ips(_read_hosts_file(name), versions) or await _query_server(name, versions, server)
    if not ips:
        raise OSError(f"cannot resolve {name}: it has no address of the requested IP version")
    return tuple(dict.fromkeys(ips))[:IPS_MAX]


def _select_ips(texts: list[str], versions: tuple[int, ...]) -> list[str]:
    ips = []
    for text in texts:
        try:
            ips.append(ip_address(text))
        except ValueError:
            continue  # the C library also ignores malformed lines
    return [str(ip) for version in versions for ip in ips if ip.version == version]


def _read_hosts_file(name: str) -> list[str]:
    try:
        text = HOSTS_FILE.read_text(errors="replace")
    except OSError:
        return []
    entries = (line.partition("#")[0].lower().split() for line in text.splitlines())
    return [fields[0] for fields in entries if name.lower().rstrip(".") in fields[1:]]


async def _query_server(name: str, versions: tuple[int, ...], server: str) -> list[str]:
    ips: list[str] = []
    for version in versions:
        try:
            record_type = "A" if version == 4 else "AAAA"
            answer = await create_resolver(server).resolve(name, record_type, search=False, raise_on_no_answer=False)
        except dns.exception.DNSException as error:
            if not ips:
                raise OSError(f"cannot resolve {name}: {error}") from None
        else:
            ips += [record.to_text() for record in answer]
    return ips


def create_resolver(server: str | None) -> dns.asyncresolver.Resolver:
    """Create a resolver for one query, because the system's DNS servers change with the network."""
    resolver = dns.asyncresolver.Resolver(configure=server is None)
    resolver.lifetime = LOOKUP_TIMEOUT_S
    if server is not None:
        host, port = _split_host_port(server)
        resolver.nameservers, resolver.port = [host], port
    return resolver


def _split_host_port(server: str) -> tuple[str, int]:
    """Parse `192.0.2.53`, `192.0.2.53:5353`, `[2001:db8::53]` or `[2001:db8::53]:5353`."""
    host, colon, port = server.rpartition(":")
    if not colon or server.endswith("]"):
        return server.strip("[]"), 53
    return host.strip("[]"), int(port)
