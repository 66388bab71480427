"""Tests what `run`, `list`, `status` and `logs --log-failed` report about runs that fail or time out."""

import json
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from coterie_protocols.results import EVENT_LOST, RUN_CANCELLED, format_timeout
from support.cli_runner import Cli, run_command
from support.fake_daemon import RUN, RUN_2, FakeDaemon, make_run_view
from support.git_repository import WorkTree

Command = Callable[..., str]
TEST = "{name: Test, run: 'echo got $((40 + 1)); touch failed; exit 1'}"
SERVER = "{name: Server, background: true, run: 'until test -e failed; do sleep 0.02; done'}"
EARLIER = "{name: Earlier, run: 'echo earlier $((1 + 1))'}"
LATE_TEST = "{name: Test, run: 'until test -e go; do sleep 0.02; done; sleep 0.2; echo got $((40 + 1)); exit 1'}"
GO = "{name: Go, background: true, run: touch go}"


@pytest.fixture
def coterie(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Command:
    """Run a command in a work tree without a daemon, and return its output."""
    WorkTree.create(tmp_path / "app")
    monkeypatch.chdir(tmp_path / "app")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("COTERIE_SOCKET", str(tmp_path / "none"))
    return lambda *arguments: run_command(capsys, *arguments).out


def run_job(coterie: Command, keys: str) -> str:
    Path("ci.yml").write_text(f"on: push\njobs:\n  a: {{runs-on: ubuntu-latest, {keys}}}\n")
    return coterie("run", "ci.yml", "-q")


@pytest.mark.slow
@pytest.mark.parametrize(
    "steps",
    [
        (EARLIER, SERVER, TEST),
        (SERVER, EARLIER, TEST),
        (EARLIER, TEST.replace("{", "{background: true, "), SERVER.replace("background: true, ", "")),
        (EARLIER, f"{{parallel: [{TEST}, {SERVER.replace('background: true, ', '')}]}}"),
        (EARLIER, GO, LATE_TEST),
    ],
    ids=["server-before", "server-first", "fails-in-background", "parallel", "other-step-ends-first"],
)
def test_the_error_is_shown_despite_concurrent_steps(coterie: Command, tmp_path: Path, steps: tuple[str, ...]) -> None:
    assert "got 41" in run_job(coterie, f"steps: [{', '.join(steps)}]")
    output = coterie("logs", "last", "--log-failed")
    assert "got 41" in output
    assert "exit code 1" in output
    assert "earlier 2" not in output
    assert "Wait for" not in output

    [path] = (tmp_path / "state").rglob("run.jsonl")
    entries = [json.loads(line) for line in path.read_text().splitlines()]
    assert any(entry.pop("times", None) for entry in entries)  # as saved by 0.3.0
    assert any(entry.pop("line_ranges", None) for entry in entries)
    path.write_text("".join(f"{json.dumps(entry)}\n" for entry in entries))
    output = coterie("logs", "last", "--log-failed")
    assert "got 41" in output
    assert "earlier 2" not in output


@pytest.mark.slow
def test_status_shows_the_last_lines_of_a_failed_step(coterie: Command) -> None:
    run_job(coterie, f"steps: [{EARLIER}, {TEST}]")
    output = coterie("status", "last")
    assert "✗ a: Test\n  got 41\n" in output
    assert "earlier 2" not in output


@pytest.mark.slow
def test_a_background_step_has_its_real_times(coterie: Command) -> None:
    run_job(coterie, f"steps: [{SERVER}, {EARLIER}, {TEST}]")
    [job] = json.loads(coterie("status", "last", "--json"))["steps"]
    steps = {step["name"]: step for step in job["steps"]}
    assert steps["Server"]["started_at"] < steps["Earlier"]["ended_at"] < steps["Server"]["ended_at"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("keys", "status"),
    [
        ("timeout-minutes: 0.005, steps: [{run: sleep 60}]", "cancelled"),
        ("steps: [{run: sleep 60, timeout-minutes: 0.005}]", "failure"),
    ],
)
def test_a_timeout_is_a_failure(coterie: Command, keys: str, status: str) -> None:
    run_job(coterie, keys)
    [run] = json.loads(coterie("list", "--json"))["local"]
    assert (run["status"], run["jobs"][0]["has_failed"]) == (status, True)
    assert "timed out after 0.005 minutes" in run["failure"]
    assert "0.005 minutes" in coterie("logs", "last", "--log-failed")
    for name in ("failure", "cancelled", "success"):
        assert len(json.loads(coterie("list", "-s", name, "--json"))["local"]) == (name in ("failure", status))


@pytest.mark.slow
def test_a_quiet_run_shows_only_the_output_of_the_failed_step(coterie: Command) -> None:
    noise = "{background: true, run: 'until test -e go; do sleep 0.02; done; seq -f noise%g 400; touch done'}"
    test = "{run: 'echo got $((40 + 1)); touch go; until test -e done; do sleep 0.02; done; exit 1'}"
    output = run_job(coterie, f"steps: [{noise}, {test}]")
    assert "got 41" in output
    assert "noise400" not in output


def test_watch_suggests_logs_only_if_a_job_has_failed(cli: Cli, fake_daemon: FakeDaemon) -> None:
    run = make_run_view(RUN_2)
    for reason, has_logs in ((RUN_CANCELLED, False), (format_timeout(5), True)):
        job = replace(run.jobs[0], status="cancelled", reason=reason)
        fake_daemon.run_views[RUN_2] = replace(run, status="cancelled", ended_at=run.submitted_at, jobs=(job,))
        result = cli("watch", RUN_2)
        assert (result.code, "--log-failed" in result.err) == (1, has_logs)


@pytest.mark.parametrize("reason", ["", "the disk is full"])
def test_a_pilot_that_ends_with_its_list_shows_only_its_items(cli: Cli, fake_daemon: FakeDaemon, reason: str) -> None:
    run = make_run_view(RUN_2)
    failed = replace(run.jobs[0], status="failure", reason="", log=None)
    dispatcher = replace(failed, id="command", job="command", is_dispatcher=True)
    pilot = replace(failed, id="command--batch (001)", job="command--batch", reason=reason, log="log")
    fake_daemon.run_views[RUN_2] = replace(run, status="failure", ended_at=run.submitted_at, jobs=(dispatcher, pilot))
    lines = ["##[group]Run actions/checkout@v4", "##[endgroup]", "Unpacked 1 file", "##[group]convert", "with:"]
    lines += ["  executor: program", "##[endgroup]", "Failed: a: exit code 1"]
    fake_daemon.job_logs[pilot.id] = "".join(f"2026-11-21T12:00:01.000Z {line}\n" for line in lines).encode()
    output = cli("logs", RUN_2, "--log-failed").out
    assert "convert" in output
    assert "Failed: a: exit code 1" in output
    assert ("Unpacked" in output) == bool(reason)


def test_a_duplicate_leads_to_the_run_that_counts_instead_of_a_rerun(cli: Cli, fake_daemon: FakeDaemon) -> None:
    run = make_run_view(RUN_2)
    ended = replace(run, ended_at=run.submitted_at, jobs=())
    fake_daemon.run_views[RUN] = replace(ended, run=RUN, status="success")
    fake_daemon.run_views[RUN_2] = replace(ended, status="cancelled", duplicate_of=RUN)
    for command in (("watch",), ("workflow", "status")):
        result = cli(*command, RUN_2)
        assert (result.code, "duplicate" in result.out + result.err) == (0, True)
        assert "rerun" not in result.out + result.err


@pytest.mark.parametrize(
    "reason",
    [
        EVENT_LOST,
        f"run {RUN} is newer and has already started deploy for a later state of its ref",
        f"superseded by run {RUN} in concurrency group production",
    ],
)
def test_no_rerun_is_suggested_if_a_later_event_has_won(cli: Cli, fake_daemon: FakeDaemon, reason: str) -> None:
    run = make_run_view(RUN_2)
    job = replace(run.jobs[0], status="cancelled", reason=reason)
    fake_daemon.run_views[RUN_2] = replace(run, status="cancelled", ended_at=run.submitted_at, jobs=(job,))
    for command in (("watch",), ("workflow", "status")):
        result = cli(*command, RUN_2)
        assert reason[:12] in result.out + result.err
        assert "rerun" not in result.out + result.err


def test_no_rerun_is_suggested_if_it_would_be_refused(cli: Cli, fake_daemon: FakeDaemon) -> None:
    run = make_run_view(RUN_2)
    jobs = (replace(run.jobs[0], status="failure", reason="rejected"),)
    fake_daemon.run_views[RUN_2] = replace(run, status="failure", ended_at=run.submitted_at, jobs=jobs, can_rerun=False)
    result = cli("workflow", "status", RUN_2)
    assert "rejected" in result.out
    assert "rerun" not in result.out + result.err


def test_json_list_has_the_failure_of_a_cluster_run(cli: Cli, fake_daemon: FakeDaemon) -> None:
    run = make_run_view(RUN_2)
    job = replace(run.jobs[0], status="cancelled", reason=format_timeout(5))
    fake_daemon.run_views[RUN_2] = replace(run, status="cancelled", jobs=(job,))
    runs = {run["run"]: run for run in cli("list", "--json").json()["runs"]}
    assert runs[RUN_2]["failure"] == f"{job.id}: the job timed out after 5 minutes"
    assert runs[RUN_2]["jobs"][0]["has_failed"] is True
    for document in (runs[RUN_2], cli("workflow", "status", RUN_2, "--json").json()):
        assert document["failure"] == document["brief_failure"] == runs[RUN_2]["failure"]


@pytest.mark.slow
def test_list_selects_a_skipped_run_by_its_status_and_by_its_conclusion(coterie: Command) -> None:
    for condition in ("false", "true"):
        run_job(coterie, f"if: {condition}, steps: [{{run: echo}}]")
    for name, conclusions in (("skipped", ["skipped"]), ("success", ["success", "skipped"])):
        assert [run["conclusion"] for run in json.loads(coterie("list", "-s", name, "--json"))["local"]] == conclusions
