"""Tests for `coterie p2p` and `coterie p2p-workflow`, with and without a daemon."""

from functools import partial
from pathlib import Path

import pytest

from coterie.p2p import P2PWorkflowCoordinator
from support.cli_runner import Cli, run_command

FILE = "name: Scrape\non: push\njobs: {a: {runs-on: x, steps: [{run: a}]}}\n"


@pytest.fixture
def local_cli(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Cli:
    """Return a command runner with no daemon available."""
    monkeypatch.setenv("COTERIE_SOCKET", str(tmp_path / "none"))
    monkeypatch.setenv("P2P_DATA_DIR", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "scrape.yml").write_text(FILE)
    return partial(run_command, capsys)


def test_workflow_lifecycle(local_cli: Cli) -> None:
    submitted = local_cli("p2p", "workflow", "submit", "scrape.yml", "--priority", "2", "--inputs", '{"a": 1}')
    (id,) = submitted.lines
    assert "no daemon is listening" in submitted.err
    assert local_cli("p2p", "workflow", "assign").lines == [id]
    assert local_cli("p2p", "workflow", "assign", "--json").json()["assigned"] == []
    updated = local_cli("p2p", "workflow", "update", id, "completed", "--result", '{"items": 3}')
    assert (updated.code, updated.err) == (0, f"{id} is completed\n")
    status = local_cli("p2p", "workflow", "status", id, "--json").json()
    assert (status["status"], status["result"], status["priority"], status["inputs"]) == (
        "completed",
        {"items": 3},
        2.0,
        {"a": 1},
    )
    assert "Scrape" in local_cli("p2p", "workflow", "status", id).out
    assert local_cli("p2p", "workflow", "list", "--status", "completed", "--json").json()["count"] == 1
    assert local_cli("p2p", "workflow", "list", "--peer-id", "nobody", "--json").json()["count"] == 0
    assert local_cli("p2p", "stats", "--json").json()["status_counts"]["completed"] == 1


@pytest.mark.parametrize(
    ("command", "code", "message"),
    [
        ("p2p workflow status none", 5, "workflow 'none' not found"),
        ("p2p workflow update none failed", 5, "workflow 'none' not found"),
        ("p2p workflow update none sleeping", 2, "'sleeping' is not one of"),
        ("p2p workflow submit none.yml", 2, "No such file"),
        ("p2p workflow submit scrape.yml --inputs [1]", 2, "--inputs must be a JSON object"),
        ("p2p workflow submit scrape.yml --inputs {", 2, "is not valid JSON"),
        ("p2p peer remove none", 5, "machine 'none' not found"),
        ("p2p peer remove cli-peer", 2, "cannot remove cli-peer: it is a member"),
        ("p2p-workflow complete --task-id none", 5, "task 'none' is not held by this worker"),
        ("p2p-workflow submit --task-id a --priority 11", 2, "11 is not in the range"),
    ],
)
def test_reports_invalid_arguments(command: str, code: int, message: str, local_cli: Cli) -> None:
    result = local_cli(*command.split())
    assert (result.code, result.out) == (code, "")
    assert message in result.err


def test_worker_loop(local_cli: Cli) -> None:
    for id, priority in (("low", "2"), ("high", "9")):
        submitted = local_cli(
            "p2p-workflow", "submit", "--task-id", id, "--tags", "p2p-only", "web-scraping", "--priority", priority
        )
        assert submitted.lines == [id]
    assert local_cli("p2p-workflow", "submit", "--task-id", "low").code == 2
    assert local_cli("p2p-workflow", "next").lines == ["high"]
    assert local_cli("p2p-workflow", "complete", "--task-id", "high").code == 0
    assert local_cli("p2p-workflow", "next", "--json").json()["task"]["tags"] == ["p2p-only", "web-scraping"]
    assert local_cli("p2p-workflow", "next", "--json").json()["task"] is None
    status = local_cli("p2p-workflow", "status", "--json").json()
    assert (status["assigned_tasks"], status["completed_tasks"]) == (1, 1)
    assert local_cli("p2p-workflow", "clock", "--json").json()["logical_clock"] == 5


def test_tags_say_where_a_workflow_runs(local_cli: Cli) -> None:
    assert local_cli("p2p-workflow", "check-tags", "--tags", "p2p-only", "unit-test").out.startswith("peer to peer: ")
    lines = local_cli("p2p-workflow", "check-tags", "--tags", "p2p-eligible").out.splitlines()
    assert lines[1:] == ["Should Bypass GitHub: Yes", "P2P Only: No"]
    assert "P2P Only: Yes" in local_cli("p2p-workflow", "check-tags", "--tags", "P2P-Only").out
    assert P2PWorkflowCoordinator.is_p2p_workflow({"tags": ["P2P-Only"]})
    document = local_cli("p2p-workflow", "check-tags", "--json", "--tags", "unit-test").json()
    assert (document["should_bypass_github"], document["is_p2p_only"]) == (False, False)


def test_added_peers_are_only_names_until_they_join(local_cli: Cli) -> None:
    assert "`coterie join TOKEN` on laptop" in local_cli("p2p", "peer", "add", "laptop").err
    assert local_cli("p2p", "peer", "list").lines == ["cli-peer", "laptop"]
    assert local_cli("p2p", "peer", "remove", "laptop").code == 0
    assert local_cli("p2p", "peer", "list", "--json").json()["peers"] == ["cli-peer"]


def test_rejection_hints_use_the_options_of_this_command(cli: Cli, tmp_path: Path) -> None:
    file = tmp_path / "asks.yml"
    file.write_text(FILE.replace("on: push", "on: {workflow_dispatch: {inputs: {url: {required: true}}}}"))
    result = cli("p2p", "workflow", "submit", str(file))
    assert (result.code, result.out) == (2, "")
    assert "'url' is required" in result.err
    assert "--inputs '{" in result.err
    file.write_text("jobs: 3")
    assert cli("p2p", "workflow", "submit", str(file)).code == 65
    file.write_text(FILE)
    submitted = cli("p2p", "workflow", "submit", str(file))
    assert (submitted.code, len(submitted.lines)) == (0, 1)


@pytest.mark.parametrize("options", [(), ("--json",)])
def test_undeclared_inputs_cause_a_warning(options: tuple[str, ...], cli: Cli, tmp_path: Path) -> None:
    file = tmp_path / "scrape.yml"
    file.write_text(FILE.replace("on: push", "on: {workflow_dispatch: {inputs: {url: {required: true}}}}"))
    inputs = '{"repo": "acme/app", "URL": "declared", "branch": "main"}'
    result = cli("p2p", "workflow", "submit", str(file), "--inputs", inputs, *options)
    assert result.code == 0, result.err
    assert "the workflow has no input 'repo', 'branch'" in result.err


def test_assigned_workflows_are_ordered_by_priority(local_cli: Cli) -> None:
    submit = ("p2p", "workflow", "submit", "scrape.yml", "--priority")
    normal, first, second, critical = (local_cli(*submit, priority).lines[0] for priority in "5331")
    expected = [critical, first, second, normal]
    assert local_cli("p2p", "workflow", "assign").lines == expected
    assert [workflow.workflow_id for workflow in P2PWorkflowCoordinator("cli-peer").get_my_workflows()] == expected
