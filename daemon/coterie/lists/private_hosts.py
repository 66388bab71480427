"""Recognizes the items that name this machine or its local network. No name is resolved."""

import re
import socket
import unicodedata
from ipaddress import IPv4Address, IPv6Address
from typing import Final
from urllib.parse import unquote

_URL: Final = re.compile(r'(?:://|\bhttps?:|^\s*//)[/\\]*(?=([^/?#]{0,512}))([^\s"]*)', re.IGNORECASE)
"""Finds what follows a scheme: the authority, even if it has spaces, and the rest of the word.

It consumes the word, because a URL in the query of another is not the one that is requested.
"""
_BARE_HOST: Final = re.compile(
    r'[\s"]*((?:[\w-]+\.)*localhost|\d+(?:\.\d+){3}|\[[\da-f:.]+\])\.?(?:$|[:/?#"\s])', re.IGNORECASE
)
"""Without a scheme, a short form of an address such as `10.1` is more likely to be a number."""
_PATH_START: Final = re.compile("[/?#]")
_SEPARATOR: Final = re.compile(r'[\\"\s,]')


def has_private_host(item: str) -> bool:
    """Return whether an item has a URL with a private host, or begins with such a host, as in `10.0.0.1/page`."""
    bare = _BARE_HOST.match(item)
    if bare is not None and _is_private(bare[1]):
        return True
    for spaced_authority, word in _URL.findall(item):
        authority = _PATH_START.split(word, 1)[0]
        # Browsers end the authority at a backslash, whereas other clients take that for a part of the user's name.
        for reading in {_SEPARATOR.split(authority)[0], authority, spaced_authority}:
            address = _SEPARATOR.split(reading.rpartition("@")[2])[0]
            host = address.partition("]")[0] if address.startswith("[") else address.partition(":")[0]
            if _is_private(host):
                return True
    return False


def _is_private(host: str) -> bool:
    name = unicodedata.normalize("NFKC", unquote(host)).replace("\N{IDEOGRAPHIC FULL STOP}", ".").lower().rstrip(".")
    if name.rpartition(".")[2] == "localhost":
        return True
    try:
        if name.startswith("["):
            address = IPv6Address(host.strip("[]").partition("%")[0])
            return not (address.ipv4_mapped or address).is_global
        # As in HTTP clients, `127.1`, `0x7f.0.0.1` and `2130706433` are addresses too.
        return not IPv4Address(socket.inet_aton(name)).is_global
    except (OSError, ValueError):  # it is a name
        return False
