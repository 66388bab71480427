"""Addresses that are secrets: whoever has one can write there. Only what tells the service is ever shown."""

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from coterie.system.given_file import read_given
from coterie_protocols.errors import UserError

FROM_ENVIRONMENT: Final = "env:"
FROM_FILE: Final = "file:"
BYTES_MAX: Final = 4096
_SCHEME: Final = re.compile(r"[a-zA-Z][a-zA-Z0-9+.-]*://\S")
_PART: Final = re.compile(r"[^/?&=:@,#\s]{5,}")


def stands_elsewhere(text: str) -> bool:
    """Does a setting name a variable or a file, in place of the secret itself?"""
    return text.startswith((FROM_ENVIRONMENT, FROM_FILE))


def read_secret(text: str, environment: Mapping[str, str] = os.environ) -> str:
    """The secret that a setting means: the text itself, or what stands in `env:NAME` or `file:PATH`.

    Raises UserError where there is none.
    """
    if text.startswith(FROM_ENVIRONMENT):
        name = text.removeprefix(FROM_ENVIRONMENT)
        secret = environment.get(name, "")
        hint = f"set {name} in the environment of the daemon"
    elif text.startswith(FROM_FILE):
        path = Path(text.removeprefix(FROM_FILE)).expanduser()
        hint = f"write it into {path}, so that the daemon's user can read it"
        secret = read_given(path, BYTES_MAX, hint).decode(errors="replace")
    else:
        return text
    if not secret.strip():
        raise UserError(f"{text} is empty", hint)
    return secret.strip()


def is_address(text: str) -> bool:
    """Is it an address with a scheme, and with a host where that is http?"""
    if not _SCHEME.match(text) or not text.isprintable() or " " in text:
        return False
    try:
        parts = urlsplit(text)
        return not is_http(text) or (bool(parts.hostname) and parts.port != 0)
    except ValueError:
        return False


def is_http(address: str) -> bool:
    """Is it the address of a web server?"""
    return address.lower().startswith(("http://", "https://"))


def shortened(text: str) -> str:
    """Shortens an address to what may be shown: the server of `https://…`, of other services their name, since all else
    may be a secret; and the whole name of a variable or a file."""
    if stands_elsewhere(text) or not text:
        return text
    scheme = text.partition("://")[0]
    if not is_address(text):
        return "…"
    if not is_http(text):
        return f"{scheme}://…"
    parts = urlsplit(text)
    host = f"[{parts.hostname}]" if ":" in (parts.hostname or "") else parts.hostname
    return f"{scheme}://{host}{f':{parts.port}' if parts.port else ''}/…"


def without_secret(text: str, address: str) -> str:
    """Takes all parts of the address out of what a service said: some repeat the path that was asked for."""
    host, _, rest = address.partition("://")[2].partition("/")
    secret = f"{host.rpartition('@')[0] if is_http(address) else host}/{rest}"
    for part in sorted({each for found in _PART.findall(secret) for each in (found, unquote(found))}, key=len)[::-1]:
        text = text.replace(part, "…")
    return text
