"""Labels, durations, state icons and colors for diagrams. States have icons, so color is never the only cue."""

import unicodedata
from dataclasses import dataclass
from typing import Final

from coterie.formats import humanize

LABEL_CHARS_MAX: Final = 1000


@dataclass(frozen=True, slots=True)
class StateIcon:
    """The icon of a state: a Unicode character, an ASCII fallback, and an SVG path 10 units wide around (0, 0)."""

    text: str
    ascii: str
    path: str
    filled: bool = False


_CIRCLE: Final = "M4.5 0A4.5 4.5 0 1 1 -4.5 0A4.5 4.5 0 1 1 4.5 0Z"
_CHECK: Final = StateIcon("✓", "+", "M-4.5 .5L-1.5 3.5L4.5 -3.5")
_CROSS: Final = StateIcon("✗", "x", "M-4 -4L4 4M4 -4L-4 4")
_RING: Final = StateIcon("○", "o", _CIRCLE)

STATE_ICONS: Final[dict[str, StateIcon]] = {
    "completed": _CHECK,
    "success": _CHECK,
    "failed": _CROSS,
    "failure": _CROSS,
    "cancelled": StateIcon("■", "#", "M-4 -4H4V4H-4Z", filled=True),
    "skipped": StateIcon("–", "-", "M-4.5 0H4.5"),
    "running": StateIcon("●", "*", _CIRCLE, filled=True),
    "ready": _RING,
    "queued": _RING,
    "pending": StateIcon("·", ".", "M2.5 0A2.5 2.5 0 1 1 -2.5 0A2.5 2.5 0 1 1 2.5 0Z", filled=True),
}
UNKNOWN_ICON: Final = StateIcon("?", "?", "M0 -4V2M0 4V5")
DEFAULT_ICON: Final = _RING


def get_state_icon(state: str | None) -> StateIcon:
    """Return the icon of a state, or the default icon if `state` is None."""
    return DEFAULT_ICON if state is None else STATE_ICONS.get(state, UNKNOWN_ICON)


def sanitize_label(text: str) -> str:
    """Return the text on one line, without terminal control characters or characters that are invalid in XML."""
    truncated = text[:LABEL_CHARS_MAX]
    return "".join(char if char.isprintable() else " " if char.isspace() else "�" for char in truncated)


def measure_width(text: str) -> int:
    """Return the width of the text in terminal columns."""
    return len(text) if text.isascii() else sum(map(_measure_char, text))


def _measure_char(char: str) -> int:
    if unicodedata.combining(char):
        return 0
    return 2 if unicodedata.east_asian_width(char) in "WF" else 1


def truncate_to_width(text: str, width: int, ellipsis: str = "…") -> str:
    """Truncate the text to at most `width` columns, marking the truncation with an ellipsis."""
    if measure_width(text) <= width:
        return text
    remaining, prefix = width - measure_width(ellipsis), ""
    for char in text:
        remaining -= _measure_char(char)
        if remaining < 0:
            break
        prefix += char
    return prefix + ellipsis if width >= measure_width(ellipsis) else "." * width


def pad_to_width(text: str, width: int) -> str:
    """Pad the text with spaces to `width` columns."""
    return text + " " * (width - measure_width(text))


def format_duration(ms: float) -> str:
    """Format a duration, with more precision below a minute: `340 ms`, `12.5 s`, `1 min 20 s`."""
    if ms < 999.5:
        return f"{ms:.0f} ms"
    if ms < 59_950:
        return f"{ms / 1000:.1f} s"
    return humanize.format_duration(ms / 1000)


_LIGHT: Final = (
    "--page:#fff;--box:#f6f8fa;--line:#8c959f;--text:#1f2328;--quiet:#59636e;"
    "--good:#1a7f37;--bad:#cf222e;--warn:#9a6700;--busy:#0969da;--idle:#6e7781"
)
_DARK: Final = (
    "--page:#0d1117;--box:#161b22;--line:#6e7681;--text:#e6edf3;--quiet:#9198a1;"
    "--good:#3fb950;--bad:#f85149;--warn:#d29922;--busy:#58a6ff;--idle:#8b949e"
)
_STATE_COLORS: Final = {
    "completed": "good",
    "success": "good",
    "failed": "bad",
    "failure": "bad",
    "cancelled": "warn",
    "running": "busy",
    "ready": "busy",
    "queued": "busy",
    "skipped": "idle",
    "pending": "idle",
}

DOCUMENT_STYLE: Final = "".join(
    [
        f"svg{{{_LIGHT};color-scheme:light dark}}",
        f"@media (prefers-color-scheme:dark){{svg{{{_DARK}}}}}",
        "text{font:13px system-ui,-apple-system,'Segoe UI',Roboto,'DejaVu Sans',sans-serif;fill:var(--text)}",
        ".page{fill:var(--page)}.heading{font-size:16px;font-weight:600}",
        ".quiet{font-size:11px;font-weight:400;fill:var(--quiet)}",
        ".edges path{fill:none;stroke:var(--line);stroke-width:1.3;stroke-opacity:.75}",
        ".node rect{fill:var(--box);stroke:var(--mark,var(--line));stroke-width:1.5}",
        ".sign{fill:none;stroke:var(--mark);stroke-width:2;stroke-linecap:round;stroke-linejoin:round}",
        ".filled{fill:var(--mark);stroke:none}",
        ".state-skipped rect,.state-pending rect,.more rect{stroke-dasharray:4 3}",
        ".on-bar{fill:none;stroke:var(--page);stroke-width:2;stroke-linecap:round}",
        ".bar{fill:var(--mark)}.wait{fill:var(--mark);fill-opacity:.25}.grid{stroke:var(--line);stroke-opacity:.3}",
        *(f".state-{state}{{--mark:var(--{color})}}" for state, color in _STATE_COLORS.items()),
    ]
)
