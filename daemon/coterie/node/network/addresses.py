"""Multiaddr parsing and validation for listening, dialing and addresses received from other peers."""

import errno
import socket
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_interface
from itertools import islice
from typing import Final

import psutil
from multiaddr.multiaddr import Multiaddr as Multiaddr

from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId

_HOST_PROTOCOLS: Final = frozenset({"ip4", "ip6", "dns", "dns4", "dns6"})
_TCP_SUFFIXES: Final = frozenset({(), ("ws",), ("wss",), ("tls", "ws")})
"""The protocols allowed after the TCP port: none, or WebSocket with or without TLS."""
_WILDCARDS: Final = {"0.0.0.0": socket.AF_INET, "::": socket.AF_INET6}
ADDRESS_CHARACTERS_MAX: Final = 300
CIRCUIT: Final = "/p2p-circuit"
"""The suffix of a relayed address: `/ip4/192.0.2.9/tcp/7411/p2p/<relay>/p2p-circuit`."""

ADDRESSES_MAX: Final = 8
"""The maximum number of addresses considered per peer, from any source."""
_GLOBAL_UNICAST: Final = IPv6Network("2000::/3")


def split_multiaddr(text: str) -> list[str]:
    """Split `/a/b/c` into [a, b, c]. Return an empty list if there is no leading slash."""
    return text.split("/")[1:] if text.startswith("/") else []


def parse_dialable_untrusted(text: str, peer: PeerId) -> Multiaddr | None:
    """Parse `text` and strip its `/p2p/<id>` suffix. Return None if `peer` cannot be dialed at that address."""
    if CIRCUIT in text:
        return _parse_circuit_address(text, peer)
    parts = split_multiaddr(text) if len(text) <= ADDRESS_CHARACTERS_MAX else []
    if parts[-2:] == ["p2p", peer]:
        parts = parts[:-2]
    if len(parts) < 4 or parts[0] not in _HOST_PROTOCOLS or parts[1] in _WILDCARDS or parts[3] == "0":
        return None
    if parts[2] != "tcp" or tuple(parts[4:]) not in _TCP_SUFFIXES:
        return None
    try:
        return Multiaddr("/" + "/".join(parts))
    except ValueError:  # multiaddr raises ValueError for all unparsable input.
        return None


def extract_ip(address: str) -> IPv4Address | IPv6Address | None:
    """Return the IP address at the start of a multiaddr, if any."""
    parts = split_multiaddr(address)
    try:
        return ip_address(parts[1]) if len(parts) > 1 and parts[0] in ("ip4", "ip6") else None
    except ValueError:
        return None


def is_loopback(address: str) -> bool:
    ip = extract_ip(address)
    return ip.is_loopback if ip else split_multiaddr(address)[1:2] == ["localhost"]


def is_public(address: str) -> bool:
    """Return whether a multiaddr starts with a global IP address or a DNS name, which only the user configures."""
    ip = extract_ip(address)
    return is_global(ip) if ip else not is_loopback(address)


def get_local_networks() -> list[IPv4Network | IPv6Network]:
    """Return the current non-loopback networks in which this machine has an address."""
    networks = [
        ip_interface(f"{entry.address}/{prefix_bits}").network
        for entries in psutil.net_if_addrs().values()
        for entry in entries
        if entry.family in _WILDCARDS.values() and "%" not in entry.address and entry.netmask
        for prefix_bits in [_count_prefix_bits(entry.netmask)]
    ]
    return [network for network in networks if not network.is_loopback]


def _count_prefix_bits(netmask: str) -> int:
    return int(ip_address(netmask)).bit_count()


def is_on_local_network(host: str, networks: Iterable[IPv4Network | IPv6Network]) -> bool:
    """Return whether `host` is a loopback address or belongs to one of `networks`, with no gateway in between."""
    ip = ip_address(host.partition("%")[0])
    return ip.is_loopback or any(ip in network for network in networks)


def is_local(address: str, networks: Iterable[IPv4Network | IPv6Network]) -> bool:
    """Return whether a multiaddr starts with an IP address that `is_on_local_network`."""
    ip = extract_ip(address)
    return ip is not None and is_on_local_network(str(ip), networks)


def _parse_circuit_address(text: str, peer: PeerId) -> Multiaddr | None:
    relay_address, _, target = text.partition(CIRCUIT)
    relay = extract_relay_id(text)
    direct = parse_dialable_untrusted(relay_address, relay)
    if direct is None or relay == peer or target not in ("", f"/p2p/{peer}"):
        return None
    try:
        return Multiaddr(f"{direct}/p2p/{relay}{CIRCUIT}")
    except ValueError:  # Unparsable multiaddr.
        return None


def is_on_web_port(address: str) -> bool:
    """Return whether `address` is a direct, public one on port 443, like those of a relay."""
    return CIRCUIT not in address and is_public(address) and split_multiaddr(address)[3:4] == ["443"]


def extract_relay_id(text: str) -> PeerId:
    """Return the ID of the relay in a `/p2p-circuit` address."""
    return PeerId(text.partition(CIRCUIT)[0].rpartition("/p2p/")[2])


def decode_multiaddrs_untrusted(addresses: Iterable[bytes], count_max: int) -> list[str]:
    """Decode the first `count_max` binary multiaddrs to strings, skipping invalid ones."""
    decoded: list[str] = []
    for data in islice(addresses, count_max):
        try:
            decoded.append(str(Multiaddr(data)))
        except Exception:  # noqa: BLE001, S112 - multiaddr raises many unrelated types for invalid bytes
            continue
    return decoded


def parse_listen_addresses(addresses: Iterable[str]) -> list[Multiaddr]:
    """Parse listen addresses. Raise UserError unless each has the form `/ip4|ip6/<address>/tcp/<port>[/ws]`."""
    return [_parse_listen_address(text) for text in addresses]


def _parse_listen_address(text: str) -> Multiaddr:
    parts = split_multiaddr(text)
    try:
        if parts[0] in {"ip4", "ip6"} and parts[2] == "tcp" and parts[4:] in ([], ["ws"]):
            return Multiaddr(text)
    except (ValueError, IndexError):
        pass
    raise UserError(f"invalid listen address {text!r}", "use the form /ip4/0.0.0.0/tcp/7411")


def require_free(address: Multiaddr) -> None:
    """Raise UserError if `address` cannot be bound.

    py-libp2p only logs a failed bind. It also sets SO_REUSEPORT, so a second daemon could bind the same port and take
    half of the connections. This check omits that option, so it fails if any process is listening on the port.
    """
    _, host, _, port, *_ = split_multiaddr(str(address))
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            probe.bind((host, int(port)))
    except OSError as error:
        raise UserError(f"cannot listen on {address}: {error.strerror}", _get_bind_hint(error)) from error


def _get_bind_hint(error: OSError) -> str:
    match error.errno:
        case errno.EADDRINUSE:
            return "another program or coterie daemon is using the port; stop it or choose another port in `listen`"
        case errno.EADDRNOTAVAIL:
            return "no local interface has that address; use /ip4/0.0.0.0/tcp/7411 to listen on all interfaces"
        case errno.EACCES:
            return "ports below 1024 require privileges; lower net.ipv4.ip_unprivileged_port_start, or change `listen`"
        case _:
            return "choose another address in `listen`"


def expand_wildcards(addresses: Iterable[Multiaddr]) -> list[Multiaddr]:
    """Replace 0.0.0.0 and :: with this machine's addresses. Use loopback only if there is no other address."""
    expanded = [(concrete, text) for text in map(str, addresses) for concrete in _expand_wildcard(text)]
    has_external = not all(is_loopback(concrete) for concrete, _ in expanded)
    kept = (concrete for concrete, text in expanded if concrete == text or not (has_external and is_loopback(concrete)))
    return [Multiaddr(text) for text in dict.fromkeys(kept)]


def _expand_wildcard(text: str) -> Sequence[str]:
    protocol, host, *suffix = split_multiaddr(text)
    if host not in _WILDCARDS:
        return (text,)
    return ["/".join(("", protocol, local, *suffix)) for local in _get_local_addresses(_WILDCARDS[host])]


def _get_local_addresses(family: socket.AddressFamily) -> list[str]:
    addresses = [
        entry.address for entries in psutil.net_if_addrs().values() for entry in entries if entry.family == family
    ]
    routable = [address for address in addresses if "%" not in address]  # An address with a zone ID is link-local.
    return [address for address in routable if not ip_address(address).is_loopback] or routable


@dataclass(frozen=True, slots=True)
class PeerInfo:
    """A peer and its reported multiaddrs, without the /p2p suffix. The addresses are unverified until dialed."""

    peer: PeerId
    addresses: tuple[str, ...]


def filter_untrusted_addresses(info: PeerInfo, *, local: bool) -> PeerInfo:
    """Keep up to `ADDRESSES_MAX` addresses that are safe to dial when reported by an untrusted peer.

    Only global addresses are kept, so that a DHT response cannot make this peer scan its own network. If `local` is
    set, only non-global addresses are kept instead. DNS names are excluded because they can resolve to anything.
    """
    parsed = ((address, extract_ip(address)) for address in dict.fromkeys(info.addresses))
    allowed = (text for text, ip in parsed if ip is not None and is_global(ip) != local and not ip.is_multicast)
    dialable = (text for text in allowed if parse_dialable_untrusted(text, info.peer))
    return PeerInfo(info.peer, tuple(islice(dialable, ADDRESSES_MAX)))


def is_global(ip: IPv4Address | IPv6Address) -> bool:
    """Return whether `ip` is routable on the public internet."""
    if isinstance(ip, IPv6Address) and (ip not in _GLOBAL_UNICAST or ip.sixtofour or ip.teredo):
        return False  # 6to4 and Teredo addresses embed an IPv4 address, which may be private.
    return ip.is_global
