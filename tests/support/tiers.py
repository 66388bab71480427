"""The pytest plugin that divides the tests into tiers by their markers, which pyproject.toml describes.

The fast tier runs on any Linux machine with Python, git and make, so its tests use nothing else and are never skipped.
"""

from collections.abc import Generator
from enum import StrEnum
from pathlib import Path
from typing import Final

import pytest

from support.ordering import SLOW_DIRS, is_in


class Tier(StrEnum):
    FAST = "fast"
    SLOW = "slow"
    NIGHTLY = "nightly"


_SLOW_MARKERS: Final = frozenset(("slow", "system", "needs_tool", "needs_sandbox", "skipif"))
_NOT_QUICK_MARKERS: Final = frozenset(("daemons", "libp2p"))
_current_test: pytest.Item | None = None


def get_tier(item: pytest.Item) -> Tier:
    markers = _list_markers(item)
    if "nightly" in markers:
        return Tier.NIGHTLY
    if markers & _SLOW_MARKERS:
        return Tier.SLOW
    if "daemons" in markers and "smoke" not in markers:
        return Tier.SLOW
    return Tier.FAST


def require_marker(marker: str, reason: str) -> None:
    """Fail a test of the fast tier that lacks `marker`, even on a machine that has what the test needs."""
    if _current_test is None or get_tier(_current_test) is not Tier.FAST:
        return
    if marker not in _list_markers(_current_test):
        pytest.fail(f"this test {reason}; mark it with @pytest.mark.{marker}", pytrace=False)


def _list_markers(item: pytest.Item) -> set[str]:
    return {marker.name for marker in item.iter_markers()}


def _is_selected(item: pytest.Item) -> bool:
    if item.config.getoption("quick"):
        return get_tier(item) is Tier.FAST and _list_markers(item).isdisjoint(_NOT_QUICK_MARKERS)
    return item.config.getoption("tier") in (None, get_tier(item))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", choices=(Tier.FAST.value, Tier.SLOW.value), help="run only the tests of one tier")
    parser.addoption("--quick", action="store_true", help="run the fast tier without daemons, libp2p and simulations")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return (config.getoption("quick") and is_in(collection_path, SLOW_DIRS)) or None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    config.hook.pytest_deselected(items=[item for item in items if not _is_selected(item)])
    items[:] = filter(_is_selected, items)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    global _current_test
    _current_test = item
    try:
        return (yield)
    finally:
        _current_test = None


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Fail a skipped test of the fast tier. CI runs that tier without root or tools, so it would run nowhere."""
    report = yield
    if report.skipped and get_tier(item) is Tier.FAST:
        report.longrepr = f"the fast tier cannot skip a test; mark it with @pytest.mark.system: {report.longrepr}"
        report.outcome = "failed"
    return report
