"""Tests for deriving the activity types of pull requests and releases."""

from typing import Any

import pytest

from coterie.forge.events.activities import (
    UNOPENED,
    describe_pull_request,
    describe_release,
    list_pull_request_activities,
    list_release_activities,
)

OPEN: dict[str, Any] = {"state": "open", "title": "Fix", "head": {"sha": "a"}, "base": {"ref": "main"}}
IN_STACK: dict[str, Any] = {"stack": {"base": {"ref": "main"}}}


@pytest.mark.parametrize(
    ("before", "after", "actions"),
    [
        ({}, {"comments": 3}, []),
        ({}, {"head": {"sha": "b"}}, ["synchronize"]),
        ({}, {"state": "closed", "head": {"sha": "b"}}, ["closed"]),
        ({"state": "closed"}, {}, ["reopened"]),
        ({"state": "closed"}, {"state": "closed", "title": "Other"}, []),
        ({}, {"title": "Other", "base": {"ref": "next"}}, ["edited"]),
        ({}, IN_STACK, ["stacked"]),
        ({}, IN_STACK | {"head": {"sha": "b"}}, ["synchronize", "stacked"]),
        (IN_STACK, IN_STACK | {"title": "Other"}, ["edited"]),
        (IN_STACK, {}, []),
        ({"draft": True}, {"draft": False}, ["ready_for_review"]),
        ({}, {"draft": True, "is_locked": True}, ["converted_to_draft", "locked"]),
        ({"labels": [{"name": "a"}]}, {"labels": [{"name": "b c"}]}, ["labeled", "unlabeled"]),
        ({"assignees": None}, {"assignees": [{"login": "bob"}]}, ["assigned"]),
        ({"milestone": {"title": "1.0"}}, {"milestone": None}, ["demilestoned"]),
        (
            {"labels": [{"name": f"{n:>50}"} for n in range(9)]},
            {"labels": [{"name": f"{n:>50}"} for n in range(9)]},
            [],
        ),
    ],
)
def test_pull_request_activities(before: dict[str, Any], after: dict[str, Any], actions: list[str]) -> None:
    activities = list_pull_request_activities(describe_pull_request(OPEN | before), OPEN | after)
    assert [activity.action for activity in activities] == actions


def test_a_pull_request_that_is_opened_with_a_label_is_also_labeled() -> None:
    opened, labeled = list_pull_request_activities(UNOPENED, OPEN | {"labels": [{"name": "bug"}]})
    assert (opened.action, labeled.action, labeled.payload) == ("opened", "labeled", {"label": {"name": "bug"}})


@pytest.mark.parametrize(
    ("before", "after", "actions"),
    [
        (None, {}, ["created", "published", "released"]),
        (None, {"draft": True}, []),
        ({"draft": True}, {"prerelease": True}, ["published", "prereleased"]),
        ({"prerelease": True}, {}, ["edited", "released"]),
        ({}, {"body": "Notes"}, ["edited"]),
        ({}, {}, []),
        ({}, {"draft": True}, ["unpublished"]),
        ({}, None, ["deleted"]),
    ],
)
def test_release_activities(before: dict[str, Any] | None, after: dict[str, Any] | None, actions: list[str]) -> None:
    old, new = ("" if state is None else describe_release({"tag_name": "v1", **state}) for state in (before, after))
    assert list_release_activities(old, new) == actions
