"""Lists this machine's addresses and directly attached networks, and reports changes to them. See rtnetlink(7)."""

import errno
import socket
from collections.abc import Iterator
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network

from coterie.sandbox.network.netlink import READ_BYTES, dump, parse_attributes

Network = IPv4Network | IPv6Network

_GET_ADDRESSES, _GET_ROUTES = 22, 26
_ADDRESS_HEADER_BYTES, _ROUTE_HEADER_BYTES = 8, 12
_IFA_ADDRESS, _IFA_LOCAL = 1, 2
_RTA_DST, _RTA_GATEWAY, _RTA_MULTIPATH, _RTA_VIA = 1, 5, 9, 18
_CHANGE_GROUPS = 0x10 | 0x40 | 0x100 | 0x400  # addresses and routes, of IPv4 and IPv6
_ROUTE_PREFIX_MIN: dict[int, int] = {socket.AF_INET: 8, socket.AF_INET6: 16}
"""A wider route without a gateway is a tunnel to the Internet, such as 0.0.0.0/1, and not an attached network."""
_IPV6_LINK_PREFIX = 64
"""DHCPv6 assigns an address with the prefix length 128, although its neighbors share the first 64 bits."""


def list_attached_networks() -> frozenset[Network]:
    """Return the machine's addresses, its gateways, and the networks that it reaches without a gateway."""
    networks: set[Network] = set()
    for family, prefix, attributes in _dump(_GET_ADDRESSES, _ADDRESS_HEADER_BYTES):
        length = min(prefix, _IPV6_LINK_PREFIX) if family == socket.AF_INET6 else prefix
        networks |= {_to_network(attributes[key], length) for key in (_IFA_ADDRESS, _IFA_LOCAL) if key in attributes}
    for family, prefix, attributes in _dump(_GET_ROUTES, _ROUTE_HEADER_BYTES):
        if gateway := attributes.get(_RTA_GATEWAY):
            networks.add(_to_network(gateway, 8 * len(gateway)))
        elif prefix >= _ROUTE_PREFIX_MIN[family] and not attributes.keys() & {_RTA_MULTIPATH, _RTA_VIA}:
            networks.add(_to_network(attributes[_RTA_DST], prefix))
    return frozenset(networks)


def subscribe_to_changes() -> socket.socket:
    """Return a socket for `wait_for_change`."""
    changes = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
    changes.bind((0, _CHANGE_GROUPS))
    return changes


def wait_for_change(changes: socket.socket) -> None:
    """Block until an address or a route has changed."""
    try:
        changes.recv(READ_BYTES)
    except OSError as error:
        if error.errno != errno.ENOBUFS:  # notifications were dropped, which also means that something has changed
            raise


def _to_network(address: bytes, prefix: int) -> Network:
    return ip_network(f"{ip_address(address)}/{prefix}", strict=False)


def _dump(request: int, header_bytes: int) -> Iterator[tuple[int, int, dict[int, bytes]]]:
    """Yield the family, the prefix length and the attributes of each IP address or route."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as kernel:
        for body in dump(kernel, request, bytes(header_bytes)):
            if body[0] in _ROUTE_PREFIX_MIN:
                yield body[0], body[1], parse_attributes(body[header_bytes:])
