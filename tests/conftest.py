"""Fixtures and hooks for all tests. They make tests independent of how pytest was started and of system load."""

import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

import coterie.network  # noqa: F401 - must be imported before libp2p, parts of which it replaces
from support.browser import Browser, get_browser
from support.tools import require_tool

signal.signal(signal.SIGINT, signal.default_int_handler)  # even if the parent process ignores SIGINT
signal.signal(signal.SIGQUIT, signal.SIG_DFL)

settings.register_profile(
    "the same each time", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=True
)
settings.register_profile("explore", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "the same each time"))

TESTS = Path(__file__).parent


SLOW_TEST_DIRS = ("compat", "interop", "namespaces", "packaging", "simulation", "testnet")
"""The directories that contain the slowest tests."""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Start slow tests first. A slow test that starts last keeps one CPU busy while the others are idle."""
    items.sort(key=lambda item: item.path.relative_to(TESTS).parts[0] not in SLOW_TEST_DIRS)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "needs_tool(*alternatives): needs one of these programs; see support/tools.py")


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Apply the `needs_tool` markers. At this point pytest has evaluated `skipif` but has not set up fixtures."""
    for marker in item.iter_markers("needs_tool"):
        require_tool(*marker.args)


@pytest.fixture(scope="session")
def chromium() -> Browser:
    """The browser that all tests of a process share."""
    return get_browser()


@pytest.fixture
def tiny_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of 64 KiB."""
    mount_point = tmp_path / "tiny"
    mount_point.mkdir()
    if os.geteuid() != 0:
        pytest.skip("only root can mount a tiny file system")
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64k", "none", str(mount_point)], check=False).returncode:
        pytest.skip("tmpfs cannot be mounted here")
    yield mount_point
    subprocess.run(["umount", str(mount_point)], check=True)
