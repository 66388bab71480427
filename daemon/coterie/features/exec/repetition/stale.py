"""Says which results are stale, and why."""

from collections import Counter
from collections.abc import Iterable
from typing import Final

from coterie.formats.file_archive import escape_name
from coterie.formats.humanize import format_count
from coterie_protocols.errors import UserError

REASONS_SHOWN_MAX: Final = 3


class StaleResults(UserError):
    def __init__(self, reasons: Iterable[str]) -> None:
        """There is a reason for each result."""
        counts = Counter(reasons)
        them = "it" if counts.total() == 1 else "them"
        super().__init__(
            describe_stale(counts), f"add --stale redo to run {them} again, or --stale keep to accept {them}"
        )


def describe_stale(counts: Counter[str]) -> str:
    reasons = [escape_name(reason) for reason, _ in counts.most_common(REASONS_SHOWN_MAX)]
    if len(counts) > len(reasons):
        reasons.append("and so on")
    verb = "is" if counts.total() == 1 else "are"
    return f"{format_count(counts.total(), 'result')} {verb} stale, because {', '.join(reasons)}"
