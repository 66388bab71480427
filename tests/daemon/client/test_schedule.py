"""The arguments of `register`: what is wrong with them is told by name, with what to write."""

from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from coterie.client.schedule import parse_schedule
from coterie_protocols.errors import UserError

NIGHTLY = "0 3 * * *"


def test_texts_and_lists_are_taken() -> None:
    schedule = parse_schedule({"cron": [NIGHTLY, "30 12 * * MON-FRI"], "timezone": "Europe/Berlin", "runs_on": "gpu"})
    assert schedule.crons == (NIGHTLY, "30 12 * * MON-FRI")
    assert (schedule.timezone, schedule.labels) == ("Europe/Berlin", ("gpu",))
    plain = parse_schedule({"cron": NIGHTLY, "env": {"COUNT": 3}, "python": Path("/bin/sh")})  # type: ignore[typeddict-item]
    assert (plain.python, plain.env, plain.missed, plain.overlap) == ("/bin/sh", {"COUNT": 3}, "latest", "allow")


@pytest.mark.parametrize("typed", [" 0 3 * * *", "0 3 * * * ", "0  3 * * *", "0\t3 * * *\n"])
def test_blanks_around_the_fields_of_a_schedule(typed: str) -> None:
    assert parse_schedule({"cron": typed}).crons == ("0 3 * * *",)


@pytest.mark.parametrize(
    ("wrong", "message", "remedy"),
    [
        ({"timezone": "Berlin"}, "timezone='Berlin' is no time zone", "timezone='Europe/Berlin'"),
        ({"timezone": "new york"}, "timezone='new york'", "timezone='America/New_York'"),
        ({"timezone": "europe/berln"}, "timezone='europe/berln'", "timezone='Europe/Berlin'"),
        ({"timezone": ZoneInfo("Asia/Tokyo")}, "is no time zone", "timezone='Asia/Tokyo'"),
        ({"timezone": "CEST"}, "timezone='CEST' is no time zone", "the name of a place"),
        ({"cron": "0 25 * * *"}, "cron='0 25 * * *': '25' is no hour", NIGHTLY),
        ({"cron": "0 3 * * MOON"}, "'MOON' is no day of the week", NIGHTLY),
        ({"cron": "@daily"}, "cron='@daily' is no schedule", "five fields"),
        ({"cron": []}, "cron= is missing", f"cron='{NIGHTLY}'"),
        ({"cron": None}, "cron cannot be None", NIGHTLY),
        ({"cron": [NIGHTLY, 5]}, "cron cannot be 5", NIGHTLY),
        ({"runs_on": [""]}, "runs_on cannot be ''", "'gpu'"),
        ({"env": ["A=1"]}, "is no dict", "env={'NAME': 'value'}"),
        ({"env": {"A=B": "1"}}, "env={'A=B': ...} names no variable", "env={'NAME': 'value'}"),
        ({"env": {"HERE": Path("/x")}}, "is no text", "env={'HERE': '/x'}"),
        ({"python": 3}, "python=3 is no program", "/bin/python"),
        ({"python": "/no/such/python"}, "is not on this machine", "leave it out"),
        ({"missed": "never"}, "missed='never' is unknown", "'skip', 'latest', 'all'"),
        ({"overlap": "forbid"}, "overlap='forbid' is unknown", "'allow', 'skip', 'cancel'"),
        ({"tz": "UTC"}, "there is no tz=", "timezone"),
    ],
)
def test_what_is_wrong_is_told_with_what_to_write(wrong: Any, message: str, remedy: str) -> None:
    with pytest.raises(UserError) as caught:
        parse_schedule({"cron": NIGHTLY, **wrong})
    assert caught.value.message.startswith("register: ")
    assert message in caught.value.message
    assert remedy in caught.value.hint


def test_an_interpreter_of_another_machine_is_not_looked_for_here() -> None:
    assert parse_schedule({"cron": NIGHTLY, "runs_on": "gpu", "python": "/no/such/python"}).python == "/no/such/python"
