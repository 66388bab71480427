"""The encodings in which a secret can appear in a log: verbatim, shell-quoted, JSON, URL, XML and base64.

Source: actions/runner, src/Runner.Common/HostContext.cs and src/Sdk/DTLogging/Logging/ValueEncoders.cs. Additional
encodings: base64 that is embedded in longer data, line-wrapped or URL-safe; `set -x` quoting; over-escaped and nested
JSON; the URL encodings of other languages; Python's `repr`; bash's `%q` and `export -p`; hex; and what is left
of a value that a workflow command has decoded.
"""

import json
import re
from base64 import b64encode
from collections.abc import Iterator
from itertools import chain
from typing import Final, NamedTuple
from urllib.parse import quote, quote_plus

from coterie.formats.command_escapes import COMMAND_ESCAPES, unescape

POWERSHELL_CHARS_MIN: Final = 6
QUOTED_CHARS_MIN: Final = 8
BASE64_LINE_WIDTHS: Final = (76, 64)
"""The line widths of `base64` and `openssl base64`."""
BASE64_LINE_CHARS_MIN: Final = 8
URL_UNQUOTED: Final = ("", "/", "!'()*", ";,/?:@&=+$#!'()*")
"""The characters that .NET, Python's `quote`, JavaScript's `encodeURIComponent` and `encodeURI` do not escape."""
XML_QUOTES: Final = (
    ('"', "'"),
    *(("&quot;", single) for single in ("'", "&apos;", "&#x27;", "&#39;")),
    ("&#34;", "&#39;"),
)
"""What different libraries write for a double and a single quote."""
HEX_CHARS_MIN: Final = 4
_QUOTED_BY_BASH: Final = re.compile(r"""[\s'"\\|&;()<>!{}*\[?\]^$`,]""")
_URL_ALPHABET: Final = str.maketrans("+/", "-_")


class Margin(NamedTuple):
    """The number of characters before and after an encoded value that also contain bits of the secret."""

    before: int = 0
    after: int = 0


NO_MARGIN: Final = Margin()


def iter_encodings(value: str) -> Iterator[tuple[str, Margin]]:
    """Yield every non-empty encoding of `value`. The result may contain duplicates."""
    is_plain = value.isascii() and value.isalnum()  # alphanumeric values are never escaped
    for text in chain(
        (value,), _iter_powershell_parts(value), () if is_plain else _iter_escaped(value), _iter_hex(value)
    ):
        if text:
            yield text, NO_MARGIN
    for text, margin in _iter_base64(value.encode("utf-8", "replace")):
        if text:
            yield text, margin
        if "+" in text or "/" in text:
            yield text.translate(_URL_ALPHABET), margin


def _iter_escaped(value: str) -> Iterator[str]:
    import html  # lazy: its entity table is slow to load, and many jobs have no secrets

    yield value.replace('"', '\\"')
    yield value.replace("'", "''")
    yield value.replace("'", "'\\''")
    yield value.replace("'", "'\"'\"'")
    yield re.sub(r'["$`\\]', r"\\\g<0>", value)
    for unquoted in URL_UNQUOTED:
        text = quote(value, safe=unquoted, errors="replace")
        yield text
        yield re.sub("%..", lambda match: match[0].lower(), text)
    yield quote_plus(value, errors="replace")
    yield repr(value)[1:-1]
    yield ascii(value)[1:-1]
    yield repr(value.encode("utf-8", "replace"))[2:-1]
    for double, single in XML_QUOTES:
        text = html.escape(value, quote=False).replace('"', double).replace("'", single)
        yield text
        yield text.encode("ascii", "xmlcharrefreplace").decode()
    yield _QUOTED_BY_BASH.sub(r"\\\g<0>", value)
    for ascii_only in (False, True):
        text = json.dumps(value, ensure_ascii=ascii_only)[1:-1]
        yield text
        yield re.sub("[<>&]", lambda match: f"\\u{ord(match[0]):04x}", text)
        yield text.replace("/", "\\/")
        yield json.dumps(text, ensure_ascii=ascii_only)[1:-1]
    if "%" in value and len(value) > QUOTED_CHARS_MIN:
        yield from (unescape(value, escapes) for escapes in COMMAND_ESCAPES)
    if len(value) > QUOTED_CHARS_MIN and value[0] == value[-1] == '"':
        yield value[1:-1]


def _iter_hex(value: str) -> Iterator[str]:
    if len(value) >= HEX_CHARS_MIN:
        digits = value.encode("utf-8", "replace").hex()
        yield from (digits, digits.upper())


def _iter_powershell_parts(value: str) -> Iterator[str]:
    """Yield the parts that PowerShell separates with color codes when it reports a failed command that contains `&`."""
    before, sign, after = value.partition("&+")
    if sign:
        after = after[1:]  # the highlighted character
    else:
        before, sign, after = value.rpartition("&")
    if sign:
        yield from (part for part in (before + sign, after) if len(part) >= POWERSHELL_CHARS_MIN)


def _iter_base64(data: bytes) -> Iterator[tuple[str, Margin]]:
    """Yield the base64 encodings for all three byte alignments. The last group also depends on the following data."""
    for shift in range(3):
        shifted = data[shift:] or data
        text, remainder = b64encode(shifted).decode(), len(shifted) % 3
        # n bytes in a neighboring group affect n + 1 of its characters.
        before, after = shift and shift + 1, remainder and remainder + 1
        yield text, Margin(before)
        yield text[: len(shifted) // 3 * 4], Margin(before, after)
    text, remainder = b64encode(data).decode()[: len(data) // 3 * 4], len(data) % 3
    for width in BASE64_LINE_WIDTHS:
        for start in range(0, len(text) - BASE64_LINE_CHARS_MIN + 1, width):
            is_last = start + width >= len(text)
            yield text[start : start + width], Margin(0, remainder + 1) if remainder and is_last else NO_MARGIN
