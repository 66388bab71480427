"""A missing tool skips a test on a developer's machine and fails it in CI."""

import sys
from pathlib import Path

import pytest

from support.tools import REQUIRE_TOOLS_VARIABLE, require_tool, run_privileged

pytestmark = pytest.mark.system

OUTCOMES = (pytest.skip.Exception, pytest.fail.Exception)


def test_the_first_installed_alternative_is_returned() -> None:
    assert require_tool("no-such-program", sys.executable) == sys.executable


@pytest.mark.parametrize(("value", "outcome"), [("", pytest.skip.Exception), ("1", pytest.fail.Exception)])
def test_a_missing_tool_fails_only_if_tools_are_required(
    monkeypatch: pytest.MonkeyPatch, value: str, outcome: type[BaseException]
) -> None:
    monkeypatch.setenv(REQUIRE_TOOLS_VARIABLE, value)
    with pytest.raises(OUTCOMES, match="no-such-program is not installed") as raised:
        require_tool("no-such-program")
    assert raised.type is outcome


@pytest.mark.parametrize(("user", "outcome"), [(1000, pytest.skip.Exception), (0, pytest.fail.Exception)])
def test_a_failed_privileged_command_fails_only_for_root(
    monkeypatch: pytest.MonkeyPatch, user: int, outcome: type[BaseException]
) -> None:
    monkeypatch.setenv(REQUIRE_TOOLS_VARIABLE, "1")
    monkeypatch.setattr("os.geteuid", lambda: user)
    with pytest.raises(OUTCOMES, match="sh failed: denied") as raised:
        run_privileged("sh", "-c", "echo denied >&2; exit 1")
    assert raised.type is outcome


def test_ci_requires_tools() -> None:
    script = Path(__file__).parents[2] / ".ci" / "run"
    assert f"export {REQUIRE_TOOLS_VARIABLE}=1" in script.read_text().splitlines()
