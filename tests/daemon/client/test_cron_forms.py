"""Tests for cron expressions as people type them."""

import pytest

from coterie.client.schedule import parse_schedule
from coterie_protocols.scheduling.triggers.cron import check_schedule
from coterie_protocols.workflow.planning.plan import read_workflow


@pytest.mark.parametrize(
    ("typed", "cron"), [("@daily", "0 0 * * *"), ("0 3 * * 7", "0 3 * * 0"), ("0 3 * * 5-7", "0 3 * * 0,5,6")]
)
def test_own_schedules_accept_crontab_forms(typed, cron):
    assert parse_schedule({"cron": typed}).crons == (cron,)


def test_invalid_workflow_schedule_names_the_field():
    assert "The hour field has the invalid value '25'" in check_schedule("0 25 * * *")


def test_a_workflow_can_use_giteas_descriptors():
    text = "on: {schedule: [{cron: '@weekly'}]}\njobs: {a: {runs-on: any, steps: [{run: date}]}}"
    workflow, diagnostics, _ = read_workflow("ci.yml", text)
    assert workflow.triggers[0].schedules == (("0 0 * * 0", "UTC"),)
    assert ["GitHub rejects @weekly" in problem.message for problem in diagnostics.problems] == [True]
