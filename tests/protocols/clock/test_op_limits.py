"""Whatever this peer means to say, it says so that others take it."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.op_encoding import op_to_value
from coterie_protocols.clock.op_limits import OP_BYTES_MAX, find_op_error, fit_to_limits
from coterie_protocols.clock.ops import NEEDS_MAX, TASKS_MAX, Claim, Done, Genesis, JobReport, Op
from coterie_protocols.encoding import encode
from protocols.building import Pen, cancel, claim, done, release, run_of, submit

pen = Pen()
held = pen.write(1, submit())
RUN = run_of(held)


@pytest.mark.parametrize(
    "op", [submit(), claim(RUN), release(RUN, held), done(RUN, held), cancel(RUN), Genesis("home", bytes(16))]
)
def test_what_is_good_stays_as_it_is(op: Op) -> None:
    assert find_op_error(op) == ""
    assert fit_to_limits(op) == op


def test_a_claim_with_more_needs_than_fit_names_none() -> None:
    many = Claim(RUN, "all", 1, None, {f"{i:03d} " + "x" * 60: held.cid for i in range(NEEDS_MAX)})
    assert len(encode(op_to_value(many))) > OP_BYTES_MAX
    kept = fit_to_limits(many)
    assert isinstance(kept, Claim)
    assert (kept.consumed, find_op_error(kept)) == ({}, "")
    few = Claim(RUN, "all", 1, None, {"a": held.cid})
    assert fit_to_limits(few) == few


def test_of_a_run_with_too_many_jobs_the_failed_ones_are_reported() -> None:
    jobs = tuple(JobReport("x" * 200 + str(n), "success" if n else "failure", 1, 2) for n in range(TASKS_MAX))
    kept = fit_to_limits(replace(done(RUN, held), jobs=jobs))
    assert isinstance(kept, Done)
    assert (kept.status, kept.jobs) == ("success", jobs[:1])
