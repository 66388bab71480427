"""Tests for the commands of the daily loop: `watch` after a push, the output of `list`, and `--log-failed`."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import pytest

from coterie.cli.render.run_list import ListedRun, print_runs
from coterie.cli.render.table_lines import wrap_message
from coterie.cli.render.terminal_text import visible_width
from coterie.cli.runs import head_runs
from coterie.cli.runs import watch as watch_command
from coterie.cli.runs.clone import Clone
from coterie.cli.runs.head_runs import HeadRuns
from coterie.cli.runs.list_filters import parse_filters
from coterie.cli.runs.list_repositories import resolve_repository
from coterie.cli.runs.reasons import explain_commit
from coterie.client.calls.client import Client
from coterie.cluster.overview.views import RunRow
from coterie.cluster.triggers.views import RepositoryView
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.scheduling.authority.approval import APPROVAL_FILE
from support.cli_runner import run_command
from support.git_repository import WorkTree
from support.view_defaults import with_defaults

LONG_AGO = "2020-01-01T00:00:00.000Z"


@pytest.fixture
def clone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Clone:
    """A clone of example.org/acme/app, on the branch `feature`."""
    monkeypatch.setattr(head_runs, "POLL_INTERVAL_S", 0)
    work = WorkTree.create(tmp_path / "app")
    commit = work.commit({"a": "1"})
    work.git("checkout", "-qb", "feature")
    work.git("remote", "add", "origin", "git@example.org:acme/app.git")
    return Clone(work.directory, commit)


class ScriptedClient:
    """Answers each query for HEAD's runs with the next of `polls`, and then repeats the last one."""

    def __init__(self, *polls: list[dict[str, Any]]) -> None:
        self._polls: Iterator[list[dict[str, Any]]] = iter(polls)
        self._last = polls[-1]
        self.recent: list[dict[str, Any]] = []
        self.changes: list[dict[str, Any]] = []
        self.problem = ""

    def run_rows(self, limit: int, commit: str = "", **_: str) -> dict[str, Any]:
        return {"rows": next(self._polls, self._last) if commit else self.recent, "repositories": []}

    def runs(self, limit: int) -> dict[str, Any]:
        return {"runs": [{**row, "schema": "coterie.run/1", "status": "running"} for row in self.recent]}

    def executions(self, limit: int) -> list[object]:
        return []

    def get(self, path: str, commit: str) -> dict[str, Any]:
        state = {"problem": self.problem, "has_poller": not self.problem, "changes": self.changes}
        return {"repositories": [{"repository": "example.org/acme/app", **state}]}

    def repositories(self) -> dict[str, Any]:
        names = ("example.org/acme/app", "example.org/fork/app")
        return {
            "repositories": [
                with_defaults(RepositoryView, {"repository": name, "default_branch": ""}) for name in names
            ]
        }


def make_row(run: str, **changes: object) -> dict[str, Any]:
    names = {"repository": "example.org/acme/app", "file": "ci.yml", "event": "push", "branch": "feature", "tag": ""}
    origin = {"head_branch": "", "pull_request": 0, "is_automatic": True, "run_attempt": 1}
    return with_defaults(RunRow, {"run": run, "ended_at": None, **names, **origin, **changes})


def watch(clone: Clone, *polls: list[dict[str, Any]], active: tuple[str, ...] = (), wait_s: float = 30) -> list[str]:
    runs = HeadRuns(cast(Client, ScriptedClient(*polls)), clone)
    return [row["run"] for row in runs.follow(runs.find(active, wait_s))]


def test_watch_waits_for_head_although_another_run_is_active(clone: Clone) -> None:
    assert watch(clone, [], [], [make_row("mine")], active=("other",)) == ["mine"]


def test_watch_ignores_an_earlier_run_of_the_commit_on_another_branch(clone: Clone) -> None:
    earlier = make_row("earlier", branch="main", ended_at=LONG_AGO)
    assert watch(clone, [earlier], [earlier], [make_row("mine"), earlier]) == ["mine"]


def test_watch_ignores_a_run_of_the_commit_in_another_repository(clone: Clone) -> None:
    theirs = make_row("theirs", repository="example.org/fork/app")
    assert watch(clone, [theirs], [make_row("mine"), theirs]) == ["mine"]


def test_watch_follows_every_workflow_of_the_push(clone: Clone) -> None:
    first, late = make_row("first"), make_row("late", file="lint.yml")
    assert watch(clone, [first], [late, make_row("nightly", event="schedule"), first]) == ["first", "late"]


def test_watch_reports_the_rerun_of_a_finished_run(clone: Clone) -> None:
    rerun = make_row("rerun", is_automatic=False, run_attempt=2, ended_at=LONG_AGO)
    assert watch(clone, [rerun, make_row("first", ended_at=LONG_AGO)]) == ["rerun"]


def test_watch_leaves_submitted_and_newer_runs_to_the_choice_of_the_active_run(clone: Clone) -> None:
    assert watch(clone, [make_row("submitted", is_automatic=False)], active=("submitted",)) == []
    assert watch(clone, [make_row("old", ended_at=LONG_AGO)], active=("other",)) == []


def test_watch_gives_up_instead_of_following_an_unrelated_run(clone: Clone) -> None:
    with pytest.raises(NotFound, match=f"no run has started for commit {clone.commit[:7]}"):
        watch(clone, [], active=("other",), wait_s=0)


def make_change(**changes: object) -> dict[str, Any]:
    reasons = [{"workflow": "api.yml", "reason": "no changed path matches api/\x1b[2J\n"}]
    subject = {"ref": "feature", "pull_request": 0, "commit": "1" * 40, "at": LONG_AGO}
    return {**subject, "reasons": reasons, "awaits_pull_request": False, **changes}


def watch_with(
    clone: Clone, changes: list[dict[str, Any]], problem: str = "", wait_s: float | None = None
) -> list[str]:
    """Return the runs that are followed if one starts only at the third poll."""
    client = ScriptedClient([], [], [], [make_row("late")])
    client.changes, client.problem = changes, problem
    runs = HeadRuns(cast(Client, client), clone)
    return [row["run"] for row in runs.follow(runs.find((), wait_s))]


def test_watch_says_immediately_why_nothing_started(clone: Clone, capsys: pytest.CaptureFixture[str]) -> None:
    for changes, problem in (([make_change()], ""), ([], "it is archived")):
        with pytest.raises(NotFound, match="no run has started"):
            watch_with(clone, changes, problem)
    _, reason, problem = capsys.readouterr().err.splitlines()
    assert reason.startswith("  api.yml: no changed path matches api/")
    assert reason.isprintable()
    assert problem.endswith("is not being polled: it is archived")
    clone.query("remote", "set-url", "origin", "git@example.org:acme/other.git")
    with pytest.raises(NotFound, match="no machine polls its repository"):
        watch_with(clone, [])


@pytest.mark.slow
def test_watch_waits_while_a_run_can_still_follow(clone: Clone, capsys: pytest.CaptureFixture[str]) -> None:
    clone.query("remote", "set-url", "origin", "git@alias:acme/app.git")
    assert watch_with(clone, [make_change(awaits_pull_request=True)]) == ["late"]
    assert capsys.readouterr().err.count("api.yml") == 1
    assert watch_with(clone, [make_change(ref="main")]) == ["late"]
    assert watch_with(clone, [make_change(ref="", pull_request=1)]) == ["late"]
    assert watch_with(clone, [make_change()], wait_s=600) == ["late"]
    assert watch_with(clone, [], "no machine is online", wait_s=600) == ["late"]
    clone.query("tag", "v1")
    assert watch_with(clone, [make_change()]) == ["late"]


def test_watch_does_not_fall_back_to_the_run_of_another_repository(
    clone: Clone, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = ScriptedClient([])
    client.recent = [make_row("theirs", repository="example.org/fork/app", head=clone.commit, workflow="CI")]
    clone.query("remote", "set-url", "origin", "git@example.org:unlisted/app.git")
    monkeypatch.chdir(clone.directory)
    monkeypatch.setenv("XDG_STATE_HOME", str(clone.directory.parent / "state"))
    monkeypatch.setattr(watch_command, "get_client", lambda _: client)
    with pytest.raises(NotFound, match="no run has started"):
        next(watch_command._select_runs(None, False, 0))


@pytest.mark.parametrize("name", ["#12", "acme/app#12", "https://example.org/acme/app/pulls/12/files"])
def test_explain_shows_the_newest_commit_of_a_pull_request(
    name: str, clone: Clone, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(clone.directory)
    client, pull = ScriptedClient([]), {"event": "pull_request", "pull_request": 12, "workflow": "CI"}
    row = make_row("mine", head="2" * 40, submitted_at="2021", status="success", **pull)
    client.recent = [row, {**row, "run": "theirs", "repository": "example.org/fork/app"}]
    client.changes = [make_change(pull_request=12, commit="2" * 40), make_change(pull_request=12), make_change()]
    started, header, _ = explain_commit(cast(Client, client), name, NotFound("no such run")).format_lines()
    assert started.endswith("CI (run mine, success)")
    assert header == "not started for 2222222 on #12 in example.org/acme/app:"


def test_explain_keeps_the_error_for_a_name_that_is_no_commit(clone: Clone, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(clone.directory)
    for name, message in (("zzzz", "no such run"), ("abcd", "no such run"), ("HEAD", "no poller has recorded")):
        with pytest.raises(NotFound, match=message):
            explain_commit(cast(Client, ScriptedClient([])), name, NotFound("no such run"))


def test_a_commit_identifies_a_clone_whose_remote_has_another_name(clone: Clone) -> None:
    rows = [make_row("a", repository="alias", head=clone.commit), make_row("b", repository="other", head="1" * 40)]
    assert clone.identify(cast(Any, rows)) == {"alias"}


def test_filters_accept_the_values_of_gh() -> None:
    options = {"status": " In_Progress", "branch": "refs/heads/x"}
    assert parse_filters(options) == {"status": "running", "ref": "x"}
    assert resolve_repository(None, "git@Example.org:acme/app.git", {}, set()) == ("example.org/acme/app", False)
    day = parse_filters({"created": "2026-01-15"})
    assert day["until_ms"] - day["since_ms"] == 86_400_000
    assert parse_filters({"created": ">2026-01-15"}) == {"since_ms": day["until_ms"]}
    assert parse_filters({"created": "*..2026-01-15"}) == {"until_ms": day["until_ms"]}
    with pytest.raises(UserError, match="invalid date"):
        parse_filters({"created": "yesterday"})


def test_the_list_fits_80_columns(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setattr(os, "environ", {"COLUMNS": "80", "NO_COLOR": "1"})
    run = ListedRun("a" * 12, "run", "✗ failure", "CI", "acme/app", "b" * 90, "界" * 90, "Bert", submitted=LONG_AGO)
    print_runs([run._replace(failure="test: \x1b[2Jassert " + "x" * 90)])
    output = capsys.readouterr().out
    assert max(map(visible_width, output.splitlines())) == 80
    assert all(text in output for text in ("acme/app", "bbb", "界", "Bert", "test: assert"))


def test_a_wrapped_hint_keeps_its_command_on_one_line() -> None:
    hint = "hint: rerun the jobs that failed: coterie run --resume 12; or see `coterie list`"
    assert wrap_message(hint, 44).split("\n") == [
        "hint: rerun the jobs that failed:",
        "  coterie run --resume 12; or see",
        "  `coterie list`",
    ]


@pytest.mark.slow
def test_quiet_run_and_log_failed_show_only_the_failure(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    WorkTree.create(tmp_path / "app").write(
        {
            "ci/README": "a directory with the workflow's short name",
            ".github/workflows/ci.yml": """
on: push
jobs:
  test:
    runs-on: ubuntu-latest
    strategy: {matrix: {n: [4, 5]}, fail-fast: false}
    steps:
      - run: echo preparing
      - run: echo got ${{ matrix.n }}; test ${{ matrix.n }} = 4
""",
        }
    )
    monkeypatch.chdir(tmp_path / "app")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("COTERIE_SOCKET", str(tmp_path / "none"))
    for command in (("run", "ci", "-q"), ("logs", "last", "--log-failed"), ("logs", "last", "5", "--log-failed")):
        result = run_command(capsys, *command)
        output = result.out
        assert "got 5" in output, result.err
        assert "preparing" not in output
        assert "test (4)" not in output
    assert run_command(capsys, "logs", "last", "test").out.count("| preparing") == 2


def test_watch_never_takes_the_approval_of_a_fork_for_its_result(clone: Clone, monkeypatch: pytest.MonkeyPatch) -> None:
    fields = {"file": APPROVAL_FILE, "event": "pull_request", "branch": "", "pull_request": 4, "head": clone.commit}
    approval, other = make_row("approval", **fields), make_row("other", head="1" * 40, branch="main")
    client = ScriptedClient([approval])
    client.recent, client.changes = [approval, other], [make_change(ref="", pull_request=4)]
    monkeypatch.chdir(clone.directory)
    monkeypatch.setenv("XDG_STATE_HOME", str(clone.directory.parent / "state"))
    monkeypatch.setattr(watch_command, "get_client", lambda _: client)
    monkeypatch.setattr(Clone, "may_be_pushed", lambda _: False)  # only the fork has the commit
    monkeypatch.setattr(head_runs, "sleep", lambda _: pytest.fail("the reason is known"))
    with pytest.raises(NotFound, match="no run has started"):
        next(watch_command._select_runs(None, False, None))


def test_explain_in_an_unpolled_clone_ignores_other_repositories(clone: Clone, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(clone.directory)
    clone.query("remote", "set-url", "origin", "git@example.org:unlisted/other.git")
    client = ScriptedClient([])
    client.changes = [make_change(pull_request=12)]
    with pytest.raises(NotFound) as error:
        explain_commit(cast(Client, client), "#12", NotFound("no such run"))
    assert "no machine polls this repository" in error.value.hint


def test_watch_does_not_wait_for_a_removed_repository(clone: Clone, monkeypatch: pytest.MonkeyPatch) -> None:
    clone.query("remote", "set-url", "origin", "git@example.org:acme/removed.git")
    client = ScriptedClient([])
    client.recent = [make_row("earlier", repository="example.org/acme/removed", head="1" * 40)]
    monkeypatch.setattr(head_runs, "sleep", lambda _: pytest.fail("nothing can start"))
    with pytest.raises(NotFound, match="no machine polls its repository"):
        HeadRuns(cast(Client, client), clone).find((), None)


def test_explain_names_a_run_by_its_number_and_kind(clone: Clone, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(clone.directory)
    row = make_row("mine", head=clone.commit, status="success", workflow="CI", run_number=42, is_shadow=True)
    [line] = explain_commit(cast(Client, ScriptedClient([row])), "HEAD", NotFound("no such run")).format_lines()
    assert line.endswith("CI #42, shadow run (run mine, success)")


def test_a_line_that_is_one_command_is_never_wrapped() -> None:
    command = "  ssh -t box '(crontab -l; echo @reboot coterie up -d) | crontab -'"
    assert wrap_message(command, 30) == command
