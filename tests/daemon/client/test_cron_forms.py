"""Tests for cron expressions as people type them."""

import pytest

from coterie.client.schedule import parse_schedule
from coterie_protocols.scheduling.cron import check_schedule


@pytest.mark.parametrize(
    ("typed", "cron"), [("@daily", "0 0 * * *"), ("0 3 * * 7", "0 3 * * 0"), ("0 3 * * 5-7", "0 3 * * 0,5,6")]
)
def test_own_schedules_accept_crontab_forms(typed, cron):
    assert parse_schedule({"cron": typed}).crons == (cron,)


def test_invalid_workflow_schedule_names_the_field():
    assert "The hour field has the invalid value '25'" in check_schedule("0 25 * * *")
