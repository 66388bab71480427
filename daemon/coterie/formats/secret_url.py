"""Redaction of URLs that contain a login, or that are secrets as a whole because they grant write access."""

import os
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from coterie.system.input_files import read_input_file
from coterie_protocols.errors import UserError

FROM_ENVIRONMENT: Final = "env:"
FROM_FILE: Final = "file:"
BYTES_MAX: Final = 4096
_SCHEME: Final = re.compile(r"[a-zA-Z][a-zA-Z0-9+.-]*://\S")
_PART: Final = re.compile(r"[^/?&=:@,#\s]{5,}")
_USER_INFO: Final = re.compile(r"(?<=://)(?!/|[\w-]+(?:\.[\w-]+)+/).+", re.DOTALL)
"""The login in the text before a URL's last `@`. It may have unescaped `/` or `@`, but is not a host and a path."""


def is_secret_reference(text: str) -> bool:
    """Return whether a setting refers to an environment variable or a file instead of containing the secret."""
    return text.startswith((FROM_ENVIRONMENT, FROM_FILE))


def read_secret(text: str, environment: Mapping[str, str] = os.environ) -> str:
    """Resolve a setting to its secret: the literal value, or the content of `env:NAME` or `file:PATH`.

    Raise UserError if the referenced secret is missing or empty.
    """
    if text.startswith(FROM_ENVIRONMENT):
        name = text.removeprefix(FROM_ENVIRONMENT)
        secret = environment.get(name, "")
        hint = f"set {name} in the daemon's environment"
    elif text.startswith(FROM_FILE):
        path = Path(text.removeprefix(FROM_FILE)).expanduser()
        hint = f"write the secret to {path} and make the file readable by the daemon's user"
        secret = read_input_file(path, BYTES_MAX, hint).decode(errors="replace")
    else:
        return text
    if not secret.strip():
        raise UserError(f"{text} is empty", hint)
    return secret.strip()


def is_url(text: str) -> bool:
    """Return whether `text` is a URL with a scheme. An HTTP(S) URL must also have a host."""
    if not _SCHEME.match(text) or not text.isprintable() or " " in text:
        return False
    try:
        parts = urlsplit(text)
        return not is_http(text) or (bool(parts.hostname) and parts.port != 0)
    except ValueError:
        return False


def is_http(url: str) -> bool:
    return url.lower().startswith(("http://", "https://"))


def redact_url(text: str) -> str:
    """Return the part of a URL that is safe to display.

    This is the scheme, host and port of an HTTP(S) URL, and only the scheme of any other URL, whose host may be secret
    too. `env:` and `file:` references are returned unchanged.
    """
    if is_secret_reference(text) or not text:
        return text
    scheme = text.partition("://")[0]
    if not is_url(text):
        return "…"
    if not is_http(text):
        return f"{scheme}://…"
    parts = urlsplit(text)
    host = f"[{parts.hostname}]" if ":" in (parts.hostname or "") else parts.hostname
    return f"{scheme}://{host}{f':{parts.port}' if parts.port else ''}/…"


def redact_user_info(url: str) -> str:
    """Hide the login in a URL, which may be malformed. That includes the user name, which may be a token."""
    head, at, tail = url.rpartition("@")
    return _USER_INFO.sub("…", head) + at + tail


def redact_logins(text: str, urls: Iterable[str]) -> str:
    """Hide the logins of `urls` in a program's error, which may quote a fragment of one as a host name."""
    for login in filter(None, (_USER_INFO.search(url.rpartition("@")[0]) for url in urls)):
        text = redact_url_parts(redact_user_info(text).replace(f"{login[0]}@", "…@"), f"login://{login[0]}")
    return text


def redact_url_parts(text: str, url: str) -> str:
    """Remove the secret parts of `url` from `text`, a service's response. Some services echo the requested path."""
    host, _, path = url.partition("://")[2].partition("/")
    secret = f"{host.rpartition('@')[0] if is_http(url) else host}/{path}"
    for part in sorted({spelling for token in _PART.findall(secret) for spelling in (token, unquote(token))}, key=len)[
        ::-1
    ]:
        text = text.replace(part, "…")
    return text
