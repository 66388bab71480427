"""Tests for trimming ops to the limits that other peers enforce."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.op_encoding import op_to_value
from coterie_protocols.clock.op_limits import OP_BYTES_MAX, find_op_error, fit_to_limits
from coterie_protocols.clock.ops import NEEDS_MAX, TASKS_MAX, Claim, Done, Genesis, JobReport, Op
from coterie_protocols.encoding import encode
from protocols.builders import EventBuilder, cancel, claim, done, release, run_of, submit

pen = EventBuilder()
held = pen.write(1, submit())
RUN = run_of(held)


@pytest.mark.parametrize(
    "op", [submit(), claim(RUN), release(RUN, held), done(RUN, held), cancel(RUN), Genesis("home", bytes(16))]
)
def test_valid_op_is_unchanged(op: Op) -> None:
    assert find_op_error(op) == ""
    assert fit_to_limits(op) == op


def test_oversized_claim_drops_its_consumed_results() -> None:
    many = Claim(RUN, "all", 1, None, {f"{i:03d} " + "x" * 60: held.cid for i in range(NEEDS_MAX)})
    assert len(encode(op_to_value(many))) > OP_BYTES_MAX
    trimmed = fit_to_limits(many)
    assert isinstance(trimmed, Claim)
    assert (trimmed.consumed, find_op_error(trimmed)) == ({}, "")
    few = Claim(RUN, "all", 1, None, {"a": held.cid})
    assert fit_to_limits(few) == few


def test_oversized_result_keeps_only_failed_job_reports() -> None:
    jobs = tuple(JobReport("x" * 200 + str(n), "success" if n else "failure", 1, 2) for n in range(TASKS_MAX))
    trimmed = fit_to_limits(replace(done(RUN, held), jobs=jobs))
    assert isinstance(trimmed, Done)
    assert (trimmed.status, trimmed.jobs) == ("success", jobs[:1])


def test_oversized_result_does_not_look_like_a_skipped_run() -> None:
    jobs = tuple(JobReport("x" * 200 + str(n), "success" if n else "skipped", 1, 2) for n in range(TASKS_MAX))
    trimmed = fit_to_limits(replace(done(RUN, held), jobs=jobs))
    assert isinstance(trimmed, Done)
    assert {job.status for job in trimmed.jobs} == {"success", "skipped"}
