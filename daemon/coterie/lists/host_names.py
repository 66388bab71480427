"""Finds the host of an item, for `--host-rate`. Commands import this module, so it must load quickly."""

import re
from typing import Final

HOST_CHARS_MAX: Final = 255
_AUTHORITY: Final = re.compile(r'[^/?#\\"\s]*')
_BARE_HOST: Final = re.compile(r"[\w-]+(\.[\w-]+)+")


def find_host(item: str) -> str:
    """Return the host of its first URL, or else the one with which it begins, as in `example.org/page`.

    The port does not count. All items without a host share the empty name.
    """
    _, has_scheme, rest = item.partition("://")
    [authority, *_] = _AUTHORITY.findall(rest if has_scheme else item.lstrip().lstrip('"'))
    address = authority.rpartition("@")[2]
    name = address[: address.find("]") + 1] if address.startswith("[") else address.partition(":")[0]
    name = name.lower().rstrip(".")[:HOST_CHARS_MAX].encode(errors="replace").decode()
    return name if has_scheme or _BARE_HOST.fullmatch(name) else ""
