"""Handles tests that need an external tool: a program, a browser, or an npm or PyPI package.

Without the tool the test is skipped. If `REQUIRE_TEST_TOOLS` is set, as it is by `.ci/run`, the test fails instead, so
that a broken installation cannot go unnoticed. The same applies to privileges that root normally has, such as mounting.
For a feature that depends on the kernel or the file system, use the marker `system` and `pytest.skip`.
"""

import ctypes
import os
import shutil
import subprocess
from functools import cache
from typing import Final, NoReturn

import pytest

from support.tiers import require_marker
from support.without_sandbox import LANDLOCK_CREATE_RULESET

REQUIRE_TOOLS_VARIABLE: Final = "REQUIRE_TEST_TOOLS"
_LANDLOCK_GET_VERSION: Final = 1


def report_missing_tool(reason: str) -> NoReturn:
    """Skip the current test, or fail it if tools are required."""
    if os.environ.get(REQUIRE_TOOLS_VARIABLE):
        pytest.fail(f"{reason} ({REQUIRE_TOOLS_VARIABLE} is set, so the test cannot be skipped)", pytrace=False)
    pytest.skip(reason)


def require_tool(*alternatives: str) -> str:
    """Return the path of the first of these programs that is installed.

    The marker `@pytest.mark.needs_tool(...)` calls this before the test's fixtures are set up.
    """
    require_marker("system", f"needs {' or '.join(alternatives)}")
    for program in alternatives:
        if path := shutil.which(program):
            return path
    report_missing_tool(f"{' or '.join(alternatives)} is not installed")


def report_missing_privilege(reason: str) -> NoReturn:
    """Skip the test for a user other than root. For root, treat the failure like a missing tool."""
    if os.geteuid() != 0:
        pytest.skip(reason)
    report_missing_tool(reason)


def run_privileged(*command: str | os.PathLike[str]) -> None:
    """Run a command that prepares a test and that root is expected to be able to run."""
    require_marker("system", "needs privileges")
    process = subprocess.run([require_tool(str(command[0])), *command[1:]], capture_output=True, text=True)
    if process.returncode:
        report_missing_privilege(f"{command[0]} failed: {process.stderr.strip()}")


def require_sandbox() -> None:
    """Implement the marker `needs_sandbox`."""
    require_marker("needs_sandbox", "needs the sandbox")
    if reason := _find_sandbox_obstacle():
        report_missing_tool(reason)


@cache
def _find_sandbox_obstacle() -> str:
    """Ask the kernel directly, so that a bug in Coterie's own probe fails tests instead of skipping them."""
    command = [require_tool("unshare"), "--map-root-user", "--pid", "--fork", "--mount-proc", "true"]
    process = subprocess.run(command, capture_output=True, text=True)
    if process.returncode:
        return f"user namespaces are not available: {process.stderr.strip()}"
    if ctypes.CDLL(None).syscall(LANDLOCK_CREATE_RULESET, None, 0, _LANDLOCK_GET_VERSION) < 1:
        return "Landlock is not available"
    return ""
