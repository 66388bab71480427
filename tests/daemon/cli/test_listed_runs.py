"""Tests how `coterie list` describes a run."""

from coterie.cli.render.run_list import describe_row
from coterie.cluster.overview.views import RunRow
from support.view_defaults import with_defaults

TIME = "2020-01-01T00:00:00.000Z"
ROW = with_defaults(
    RunRow, dict.fromkeys(("run", "workflow", "branch", "tag", "title", "submitter", "event", "why"), "a")
)
ROW |= {"status": "success", "jobs": {"success": 1}, "failure": None, "submitted_at": TIME, "ended_at": TIME}


def test_a_late_cancel_is_listed_with_its_author_and_age():
    assert "cancelled" not in describe_row(ROW).status
    status = describe_row(ROW | {"cancelled_by": "anna", "cancelled_at": TIME}).status
    assert "(cancelled too late by anna " in status


def test_a_run_is_listed_with_its_number_if_that_is_known():
    assert describe_row(ROW).workflow == "a"
    assert describe_row(ROW | {"run_number": 42, "run_attempt": 2}).workflow == "a #42 (attempt 2)"
