"""Fixtures and hooks for all tests. They make tests independent of how pytest was started and of system load."""

import gc
import os
import signal
import sys
from collections.abc import Generator, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import structlog
from hypothesis import HealthCheck, settings

import coterie.node.network  # noqa: F401 - must be imported before libp2p, parts of which it replaces
from coterie.cli.main import GC_THRESHOLD
from coterie.sandbox.untrusted_files import create_temporary_tree
from nightly.plugin import ProgressPlugin
from support import real_daemon, tiers, timeouts
from support.browser import Browser, get_browser
from support.container_engine import share_podman_probes
from support.environment import isolate_environment
from support.ordering import order_tests
from support.private_host import enter_private_host, stop_rootless_podman
from support.route_cache import cache_routes
from support.small_disk import tmpfs
from support.tls_cache import share_tls_contexts
from support.tools import require_sandbox, require_tool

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
OPEN_FILES_MAX = 400
"""Many shells allow 1,024 open files, and `select` accepts no higher descriptor."""


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    pluginmanager.register(tiers)
    pluginmanager.register(timeouts)
    parser.addoption("--shuffle", type=int, metavar="SEED", help="run the tests in a random order")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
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


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    stack = ExitStack()
    config.add_cleanup(stack.close)
    if hasattr(config, "workerinput"):
        # The main process removes this with its own directory. It would kill a worker that took long to clean up.
        directory = Path.home().with_name(config.workerinput["workerid"])
        directory.mkdir()
    else:
        # pytest's own directory contains $TMPDIR and the user's name, which can make the path of a socket too long.
        directory = stack.enter_context(create_temporary_tree(Path("/tmp"), "tests-"))
        config.option.basetemp = config.option.basetemp or directory / "tmp"
    isolate_environment(directory)
    stack.callback(stop_rootless_podman, Path(os.environ["XDG_RUNTIME_DIR"]))
    stack.enter_context(enter_private_host(directory))
    if config.getoption("quick"):
        settings.register_profile("quick", settings(), max_examples=QUICK_EXAMPLES)
        settings.load_profile("quick")
    config.pluginmanager.register(ProgressPlugin())


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Apply the `needs_*` markers. At this point pytest has evaluated `skipif` but has not set up fixtures."""
    for marker in item.iter_markers("needs_tool"):
        require_tool(*marker.args)
    if item.get_closest_marker("needs_sandbox"):
        require_sandbox()


def pytest_runtest_logfinish() -> None:
    """Close the stores that tests have dropped, as in a crash, before they use up the descriptors of a later test."""
    if len(os.listdir("/proc/self/fd")) > OPEN_FILES_MAX:
        gc.collect()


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


@pytest.fixture
def short_leases(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the daemons of a test of failover notice a lost machine within seconds."""
    monkeypatch.setattr(real_daemon, "SETTINGS", real_daemon.SETTINGS | real_daemon.SHORT_LEASE)


@pytest.fixture
def python_command(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    """Provide `python`, as GitHub's runners do. Debian has only `python3`."""
    directory = tmp_path_factory.mktemp("bin")
    (directory / "python").symlink_to(Path(sys.executable).resolve())
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:{directory}")
