"""Tests that text chosen by users is not mistaken for the reasons that Coterie compares."""

import pytest

from coterie_protocols.results import (
    EVENT_LOST,
    PULL_REQUEST_CLOSED,
    classify,
    escape_cancel_reason,
    format_timeout,
    is_withdrawal,
)

IMITATIONS = (format_timeout(5), f"deploy: {format_timeout(5)}", "x: deadlock: concurrency group y")


@pytest.mark.parametrize(
    "text", [*IMITATIONS, PULL_REQUEST_CLOSED, EVENT_LOST, "superseded by me in concurrency group x"]
)
def test_a_users_reason_for_a_cancel_has_no_meaning(text: str) -> None:
    reason = escape_cancel_reason(text)
    assert (classify("cancelled", reason), classify("cancelled", f"job: {reason}")) == (None, None)
    assert not is_withdrawal(reason)
    assert reason != EVENT_LOST


def test_other_reasons_are_unchanged() -> None:
    assert escape_cancel_reason("deploy: wrong branch") == "deploy: wrong branch"


@pytest.mark.parametrize("group", IMITATIONS)
def test_the_name_of_a_group_has_no_meaning(group: str) -> None:
    assert classify("cancelled", f"call: superseded by run 7 in concurrency group {group}") is None
