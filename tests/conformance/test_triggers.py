"""Checks that schedules and filter patterns are accepted, rejected and matched as on GitHub."""

from typing import Any, cast

import pytest

from conformance.shared_data import CONFORMANCE_DIR, load_json, needs_shared_data
from coterie_protocols.scheduling.triggers.cron import FORMAT_PROBLEM, check_schedule, find_next_time, is_too_frequent
from coterie_protocols.workflow.events.filter_pattern import find_ignoring_pattern, find_including_pattern

pytestmark = needs_shared_data

SCHEDULES = cast("dict[str, Any]", load_json("cron_cases.json") if CONFORMANCE_DIR.is_dir() else {})
PATTERNS = cast("dict[str, Any]", load_json("act_workflowpattern.json") if CONFORMANCE_DIR.is_dir() else {})


@pytest.mark.parametrize(("cron", "why"), SCHEDULES.get("valid", []))
def test_valid_schedule_is_accepted_and_has_a_next_time(cron: str, why: str) -> None:
    assert check_schedule(cron) is None, why
    assert find_next_time(cron, "UTC", 0) is not None


@pytest.mark.parametrize(("cron", "why"), SCHEDULES.get("invalid", []))
def test_invalid_schedule_is_rejected(cron: str, why: str) -> None:
    assert check_schedule(cron).startswith(FORMAT_PROBLEM), why


@pytest.mark.parametrize(("cron", "too_frequent"), SCHEDULES.get("shorter_than_5_minutes", []))
def test_detects_schedules_more_frequent_than_github_allows(cron: str, too_frequent: bool) -> None:
    assert is_too_frequent(cron) is too_frequent


@pytest.mark.parametrize("case", PATTERNS.get("cases", []), ids=lambda case: f"{case['patterns']} {case['inputs']}")
def test_filter_patterns_match_as_expected(case: dict[str, Any]) -> None:
    patterns, names = case["patterns"], case["inputs"]
    assert (bool(patterns) and not any(find_including_pattern(patterns, name) for name in names)) is case["skip"]
    assert (bool(patterns) and all(find_ignoring_pattern(patterns, name) for name in names)) is case["filter"]
