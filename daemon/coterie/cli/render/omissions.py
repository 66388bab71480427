"""Summarize the jobs that a run left out because of their platform."""

from collections import Counter
from collections.abc import Iterable

from coterie_protocols.names import CALL_SEPARATOR
from coterie_protocols.results import NO_MACHINE, WITHHELD, classify, is_failed_job


def format_omissions(jobs: Iterable[tuple[str, str, str]]) -> str:
    """Return a line such as "12 passed, 6 skipped: no Windows or macOS machine", or "" if nothing was left out.

    Each job is given as (ID, status, reason). A calling job is not counted in addition to the jobs that it calls.
    """
    jobs = tuple(jobs)
    callers = {id.rpartition(CALL_SEPARATOR)[0] for id, _, _ in jobs}
    counts = Counter(
        "failure" if is_failed_job(status, reason) else classify(status, reason) or status
        for id, status, reason in jobs
        if id not in callers
    )
    if not counts["no-machine"]:
        return ""
    failed = f"{counts['failure']} failed, " if counts["failure"] else ""
    withheld = f"; {counts['withheld']} withheld: {WITHHELD}" if counts["withheld"] else ""
    return f"{counts['success']} passed, {failed}{counts['no-machine']} skipped: {NO_MACHINE}{withheld}"
