"""The syntax of the NO_PROXY environment variable."""

import re
from ipaddress import ip_address, ip_network
from typing import Final

_ENTRY: Final = re.compile(r"(?:\[([^]]+)]|([^:]*))(?::(\d+))?")
"""Matches a NO_PROXY entry, except for an IPv6 address without brackets."""


def matches_no_proxy(host: str, port: int | None, no_proxy: str) -> bool:
    """Return whether NO_PROXY matches a server. As in curl, a domain includes its subdomains and `*` matches all.

    IP addresses and networks (10.0.0.0/8) are also supported, and each entry may have a port.
    """
    for entry in re.split(r"[\s,]+", no_proxy.lower()):
        parts = _ENTRY.fullmatch(entry)
        name = entry if parts is None else parts[1] or parts[2]
        entry_port = None if parts is None else parts[3]
        if (entry_port is None or int(entry_port) == port) and _matches_host(name, host.lower().rstrip(".")):
            return True
    return False


def _matches_host(name: str, host: str) -> bool:
    if name == "*":
        return True
    try:
        return ip_address(host) in ip_network(name, strict=False)
    except ValueError:
        domain = name.removeprefix("*").strip(".")
        return bool(domain) and (host == domain or host.endswith(f".{domain}"))
