"""Summarize the jobs that a run left out because of their platform."""

from collections import Counter
from collections.abc import Iterable

from coterie_protocols.names import CALL_SEPARATOR
from coterie_protocols.results import NO_MACHINE, WITHHELD


def format_omissions(jobs: Iterable[tuple[str, str, str]]) -> str:
    """Return a line such as "12 passed, 6 skipped: no Windows or macOS machine", or "" if nothing was left out.

    Each job is given as (ID, status, reason). A calling job is not counted in addition to the jobs that it calls.
    """
    jobs = tuple(jobs)
    callers = {id.rpartition(CALL_SEPARATOR)[0] for id, _, _ in jobs}
    counts = Counter(reason if status == "skipped" else status for id, status, reason in jobs if id not in callers)
    if not counts[NO_MACHINE]:
        return ""
    failed = f"{counts['failure']} failed, " if counts["failure"] else ""
    withheld = f"; {counts[WITHHELD]} withheld: {WITHHELD}" if counts[WITHHELD] else ""
    return f"{counts['success']} passed, {failed}{counts[NO_MACHINE]} skipped: {NO_MACHINE}{withheld}"
