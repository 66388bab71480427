"""Fixtures and hooks for all tests. They make tests independent of how pytest was started and of system load."""

import gc
import os
import signal
from collections.abc import Generator, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import structlog
from hypothesis import HealthCheck, settings

import coterie.node.network  # noqa: F401 - must be imported before libp2p, parts of which it replaces
from coterie.cli.main import GC_THRESHOLD
from nightly.plugin import ProgressPlugin
from support.browser import Browser, get_browser
from support.container_engine import share_podman_probes
from support.environment import isolate_environment
from support.route_cache import cache_routes
from support.selection import is_quick_path, is_quick_test, order_tests
from support.small_disk import tmpfs
from support.tls_cache import share_tls_contexts
from support.tools import require_tool

signal.signal(signal.SIGINT, signal.default_int_handler)  # even if the parent process ignores SIGINT
signal.signal(signal.SIGQUIT, signal.SIG_DFL)

settings.register_profile(
    "the same each time", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=True
)
settings.register_profile("explore", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "the same each time"))

# With Rich installed, structlog's default takes seconds to highlight each logged traceback.
structlog.dev.ConsoleRenderer.get_active().exception_formatter = structlog.dev.plain_traceback

QUICK_EXAMPLES = 20


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--quick", action="store_true", help="run only the fast tests; see support/selection.py")
    parser.addoption("--shuffle", type=int, metavar="SEED", help="run the test files in a random order")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return (config.getoption("quick") and not is_quick_path(collection_path)) or None


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("quick"):
        config.hook.pytest_deselected(items=[item for item in items if not is_quick_test(item)])
        items[:] = filter(is_quick_test, items)
    order_tests(items, config.getoption("shuffle"))


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Spare the garbage collector the collected tests and their modules, which it would otherwise scan repeatedly."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.set_threshold(GC_THRESHOLD)  # as after the first command that a test runs in this process
        gc.enable()


def pytest_configure(config: pytest.Config) -> None:
    directory = TemporaryDirectory(prefix="coterie-tests-")
    config.add_cleanup(directory.cleanup)
    isolate_environment(Path(directory.name))
    if config.getoption("quick"):
        settings.register_profile("quick", settings(), max_examples=QUICK_EXAMPLES)
        settings.load_profile("quick")
    config.pluginmanager.register(ProgressPlugin())
    config.addinivalue_line("markers", "needs_tool(*alternatives): needs one of these programs; see support/tools.py")


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Apply the `needs_tool` markers. At this point pytest has evaluated `skipif` but has not set up fixtures."""
    for marker in item.iter_markers("needs_tool"):
        require_tool(*marker.args)


@pytest.fixture(autouse=True, scope="session")
def _library_caches() -> Iterator[None]:
    with cache_routes(), share_tls_contexts(), share_podman_probes():
        yield


@pytest.fixture(scope="session")
def chromium() -> Browser:
    """The browser that all tests of a process share."""
    return get_browser()


@pytest.fixture
def tiny_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of 64 KiB."""
    with tmpfs(tmp_path / "tiny", "size=64k"):
        yield tmp_path / "tiny"
