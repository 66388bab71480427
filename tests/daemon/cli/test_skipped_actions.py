"""Tests for actions that report to an outside service, and for `github-script` without a token."""

from pathlib import Path

import pytest

from coterie.actions.runner.actions.reporting_actions import format_skip_hint
from coterie_protocols.workflow.syntax.action_reference import read_reference
from support.cli_runner import CliResult, run_command

NEEDS_TOKEN = """
inputs: {github-token: {default: "${{ github.token }}"}}
runs: {using: node20, main: main.js}
"""


@pytest.fixture(autouse=True)
def isolated_state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("COTERIE_ACTION_URL", "")


def run_action(directory: Path, capsys: pytest.CaptureFixture[str], uses: str, files: dict[str, str]) -> CliResult:
    (directory / "action").mkdir()
    for name, text in files.items():
        (directory / "action" / name).write_text(text)
    steps = f"[{{id: action, uses: '{uses}'}}, {{run: 'echo outcome=${{{{ steps.action.outcome }}}}'}}]"
    (directory / "ci.yml").write_text(f"on: push\njobs: {{test: {{runs-on: ubuntu-latest, steps: {steps}}}}}")
    override = ("--action", f"{uses}={directory}/action") if files else ()
    return run_command(capsys, "workflow", "run", str(directory / "ci.yml"), "--isolation", "host", *override)


@pytest.mark.parametrize("uses", ["Codecov/codecov-action@v5", "github/codeql-action/upload-sarif@0123abc"])
def test_listed_action_is_skipped_visibly_and_never_fetched(
    uses: str, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COTERIE_SKIP_ACTIONS", "codecov/*, github/codeql-action")
    result = run_action(tmp_path, capsys, uses, {})
    assert result.code == 0
    assert "is listed in the setting skip_actions" in result.out
    assert "outcome=skipped" in result.out


def test_failed_reporting_action_names_the_line_to_add(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    action = "runs: {using: composite, steps: [{shell: sh, run: exit 1}]}"
    result = run_action(tmp_path, capsys, "codecov/codecov-action@v5", {"action.yml": action})
    assert result.code == 1
    assert "skip_actions: [codecov/codecov-action]" in result.out


@pytest.mark.needs_tool("node")
@pytest.mark.parametrize(("uses", "code"), [("actions/github-script@v7", 0), ("other/action@v1", 1)])
def test_only_github_script_gets_a_placeholder_token(
    uses: str, code: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    files = {"action.yml": NEEDS_TOKEN, "main.js": 'process.exit(process.env["INPUT_GITHUB-TOKEN"] ? 0 : 1)'}
    assert run_action(tmp_path, capsys, uses, files).code == code


@pytest.mark.slow
def test_advice_to_skip_harden_runner_says_that_egress_is_not_blocked(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    uses, action = "step-security/harden-runner@v2", "runs: {using: composite, steps: [{shell: sh, run: exit 1}]}"
    assert "nothing enforces" in run_action(tmp_path, capsys, uses, {"action.yml": action}).out
    assert "nothing enforces" in format_skip_hint(read_reference(uses), {"egress-policy": "audit"})
    monkeypatch.setenv("COTERIE_SKIP_ACTIONS", "step-security/*")
    (skipped := tmp_path / "skipped").mkdir()
    assert "nothing enforces" in run_action(skipped, capsys, uses, {}).out
