"""Tests for the limits of a job's trace."""

from coterie.actions.runner.jobs.job_trace import LOOKUPS_MAX, JobTrace


def test_a_job_with_more_cache_misses_than_are_recorded_is_not_reusable() -> None:
    trace = JobTrace(is_enabled=True)
    for number in range(LOOKUPS_MAX):
        trace.record_lookup([str(number)], "version", None)
    assert not trace.obstacle
    trace.record_lookup(["another"], "version", None)
    assert (len(trace.lookups), trace.obstacle) == (LOOKUPS_MAX, "it looked up too many caches")
