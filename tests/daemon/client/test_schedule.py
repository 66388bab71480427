"""Tests for validating the arguments of `register`. Each error names the argument and suggests a fix."""

from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from coterie.client.schedule import parse_schedule
from coterie_protocols.errors import UserError

NIGHTLY = "0 3 * * *"


def test_accepts_strings_and_lists() -> None:
    schedule = parse_schedule({"cron": [NIGHTLY, "30 12 * * MON-FRI"], "timezone": "Europe/Berlin", "runs_on": "gpu"})
    assert schedule.crons == (NIGHTLY, "30 12 * * MON-FRI")
    assert (schedule.timezone, schedule.labels) == ("Europe/Berlin", ("gpu",))
    plain = parse_schedule({"cron": NIGHTLY, "env": {"COUNT": 3}, "python": Path("/bin/sh")})  # type: ignore[typeddict-item]
    assert (plain.python, plain.env, plain.missed, plain.overlap) == ("/bin/sh", {"COUNT": 3}, "latest", "allow")


@pytest.mark.parametrize("typed", [" 0 3 * * *", "0 3 * * * ", "0  3 * * *", "0\t3 * * *\n"])
def test_normalizes_whitespace_in_a_cron_expression(typed: str) -> None:
    assert parse_schedule({"cron": typed}).crons == ("0 3 * * *",)


@pytest.mark.parametrize(
    ("wrong", "message", "remedy"),
    [
        ({"timezone": "Berlin"}, "timezone='Berlin' is not a valid time zone", "timezone='Europe/Berlin'"),
        ({"timezone": "new york"}, "timezone='new york'", "timezone='America/New_York'"),
        ({"timezone": "europe/berln"}, "timezone='europe/berln'", "timezone='Europe/Berlin'"),
        ({"timezone": ZoneInfo("Asia/Tokyo")}, "is not a valid time zone", "timezone='Asia/Tokyo'"),
        ({"timezone": "CEST"}, "timezone='CEST' is not a valid time zone", "an IANA time zone name"),
        ({"cron": "0 25 * * *"}, "cron='0 25 * * *': invalid hour '25'", NIGHTLY),
        ({"cron": "0 3 * * MOON"}, "invalid day of week 'MOON'", NIGHTLY),
        ({"cron": "@reboot"}, "invalid cron='@reboot'", "five fields"),
        ({"cron": []}, "cron= is required", f"cron='{NIGHTLY}'"),
        ({"cron": None}, "cron cannot be None", NIGHTLY),
        ({"cron": [NIGHTLY, 5]}, "cron cannot be 5", NIGHTLY),
        ({"runs_on": [""]}, "runs_on cannot be ''", "'gpu'"),
        ({"env": ["A=1"]}, "is not a mapping", "env={'NAME': 'value'}"),
        ({"env": {"A=B": "1"}}, "env={'A=B': ...} has an invalid variable name", "env={'NAME': 'value'}"),
        ({"env": {"HERE": Path("/x")}}, "is not a string", "env={'HERE': '/x'}"),
        ({"python": 3}, "python=3 is not a path", "/bin/python"),
        ({"python": "/no/such/python"}, "does not exist on this machine", "omit it"),
        ({"missed": "never"}, "missed='never' is invalid", "'skip', 'latest', 'all'"),
        ({"overlap": "forbid"}, "overlap='forbid' is invalid", "'allow', 'skip', 'cancel'"),
        ({"tz": "UTC"}, "unknown argument tz=", "timezone"),
    ],
)
def test_invalid_argument_is_reported_with_a_hint(wrong: Any, message: str, remedy: str) -> None:
    with pytest.raises(UserError) as caught:
        parse_schedule({"cron": NIGHTLY, **wrong})
    assert caught.value.message.startswith("register: ")
    assert message in caught.value.message
    assert remedy in caught.value.hint


def test_remote_interpreter_is_not_checked_locally() -> None:
    assert parse_schedule({"cron": NIGHTLY, "runs_on": "gpu", "python": "/no/such/python"}).python == "/no/such/python"
