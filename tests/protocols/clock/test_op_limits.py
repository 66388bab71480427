"""Tests for trimming ops to the limits that other peers enforce."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.op_encoding import op_to_value
from coterie_protocols.clock.op_limits import OP_BYTES_MAX, find_op_error, fit_to_limits
from coterie_protocols.clock.ops import NEEDS_MAX, TASKS_MAX, Artifact, Cache, Claim, Done, Genesis, JobReport, Op
from coterie_protocols.encoding import blob_cid_from_digest, encode
from protocols.builders import EventBuilder, cancel, claim, done, release, run_of, submit

pen = EventBuilder()
held = pen.write(1, submit())
RUN = run_of(held)
BLOB = blob_cid_from_digest(bytes(32))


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


@pytest.mark.parametrize(
    "files",
    [
        {"artifacts": (Artifact("a\ud800", BLOB, 1),)},
        {"artifacts": tuple(Artifact(f"{number}{'語' * 250}", BLOB, 1) for number in range(100))},
        {"caches": (Cache("key", "v" * 65, "scope", BLOB, 1),)},
    ],
)
def test_no_artifact_or_cache_makes_a_result_invalid(files: dict) -> None:
    fitted = fit_to_limits(replace(done(RUN, held), **files))
    assert (fitted.status, find_op_error(fitted)) == ("failure", "")


def test_a_result_with_invalid_outputs_keeps_its_artifacts() -> None:
    op = replace(done(RUN, held), outputs={"a": "\ud800"}, artifacts=(Artifact("a", BLOB, 1),))
    assert fit_to_limits(op).artifacts == op.artifacts
