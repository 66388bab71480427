"""Host names and IP addresses, as they appear in URLs and settings."""

import re
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final

PORT_MAX: Final = 65535
_HOST_AND_PORT: Final = re.compile(
    r"(?:\[(?P<ipv6>[0-9a-f:.]+)\]|(?P<ipv4>[0-9.]+)|(?P<name>(?:[\w-]+\.)*[a-z][\w-]*\.?))(?::(?P<port>\d{1,5}))?",
    re.ASCII,
)


def is_loopback_host(host: str | None) -> bool:
    """Return whether `host` is `localhost` or a loopback address. Other names are not resolved."""
    try:
        return ip_address(host or "").is_loopback
    except ValueError:
        return host == "localhost"


def parse_destination(text: str) -> tuple[str, int]:
    """Parse NETWORK, HOST or HOST:PORT into a name or a network, and a port or 0. Raise ValueError if it is invalid."""
    if "%" not in text:
        with suppress(ValueError):
            if "/" in text or ":" in text:
                return str(ip_network(text, strict=False)), 0
        match = _HOST_AND_PORT.fullmatch(text.lower())
        if match and 0 < int(match["port"] or 1) <= PORT_MAX:
            with suppress(ValueError):
                return match["name"] or str(ip_network(match["ipv4"] or match["ipv6"])), int(match["port"] or 0)
    raise ValueError(f"invalid destination {text[:80]!r}: expected a value like 10.1.0.0/16, db.lan or db.lan:5432")
