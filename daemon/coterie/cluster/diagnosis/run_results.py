"""Whether a run counts as failed for notifications, pings and the overview. Timeouts count as failures."""

from collections.abc import Iterator

from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.results import is_failed_job, is_failed_run
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_summary import Conclusion


def has_failed_job(run: Run, runs: RunQueries) -> bool:
    """Return whether a job of the run has failed or timed out."""
    return any(is_failed_job(done.op.status, done.op.reason) for done in runs.get_results(run))


def _iter_outcomes(run: Run, runs: RunQueries) -> Iterator[tuple[str, str]]:
    for done in runs.get_results(run):
        yield done.op.status, done.op.reason
        yield from ((report.status, report.reason) for report in done.op.jobs)  # the jobs of a whole run


def get_reported_status(run: Run, runs: RunQueries) -> Conclusion:
    """Return the conclusion of a run for monitoring, where a timeout counts as a failure."""
    status = runs.get_conclusion(run)
    return "failure" if is_failed_run(status, _iter_outcomes(run, runs)) else status
