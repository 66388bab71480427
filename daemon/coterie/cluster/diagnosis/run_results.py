"""Whether a run counts as failed for notifications, pings and the overview. Timeouts count as failures."""

from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.results import classify, is_failed_job
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.run_summary import Conclusion


def has_failed_job(run: Run, runs: RunQueries) -> bool:
    """Return whether a job of the run has failed or timed out."""
    return any(is_failed_job(done.op.status, done.op.reason) for done in runs.get_results(run))


def _has_timeout(run: Run, runs: RunQueries) -> bool:
    return any(classify(done.op.status, done.op.reason) == "timeout" for done in runs.get_results(run))


def get_reported_status(run: Run, runs: RunQueries) -> Conclusion:
    """Return the conclusion of a run for monitoring, where a timeout counts as a failure."""
    status = runs.get_conclusion(run)
    return "failure" if status == "cancelled" and _has_timeout(run, runs) else status
