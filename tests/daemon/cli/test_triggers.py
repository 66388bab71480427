"""Tests for the commands that manage triggers, against a real control socket."""

import io
import json
from collections.abc import Generator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from coterie.cli.workflow.registrations import format_local_time, format_trigger
from coterie.cluster.triggers.views import OutcomeErrorView, OutcomeView
from support.cli_runner import Cli, open_cli
from support.fake_daemon import RUN, FakeDaemon, serve_fake_daemon
from support.fake_triggers import APP, FakeTriggers
from support.git_repository import WorkTree

CI = "on: {push: {branches: [main], paths: [src/**]}}\njobs: {a: {runs-on: x, steps: [{run: make}]}}\n"
ISSUES = "on: issues\njobs: {a: {runs-on: x, steps: [{run: make}]}}\n"


@pytest.fixture
def triggers() -> FakeTriggers:
    return FakeTriggers()


@pytest.fixture
def cli(
    fake_daemon: FakeDaemon,
    triggers: FakeTriggers,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> Generator[Cli]:
    with open_cli(serve_fake_daemon(fake_daemon, tmp_path, triggers), capsys, monkeypatch) as call:
        yield call


@pytest.fixture
def work(tmp_path: Path) -> WorkTree:
    work = WorkTree.create(tmp_path / "app")
    work.commit({".github/workflows/ci.yml": CI, ".github/workflows/issues.yml": ISSUES, "src/a": "1"})
    work.commit({"README.md": "1"})
    return work


def test_a_workflow_is_registered_with_its_rules(cli: Cli, triggers: FakeTriggers, work: WorkTree) -> None:
    file = str(work.directory / ".github/workflows/ci.yml")
    result = cli(
        "workflow", "register", file, "--name", "mine", "--missed", "all", "--overlap", "skip", "--retries", "2"
    )
    assert (result.code, result.out) == (0, "mine\n")
    assert "next run at 2099-11-21" in result.err
    (request,) = triggers.requests
    assert (request.name, request.missed, request.overlap) == ("mine", "all", "skip")
    assert (request.submit.file, request.submit.text, request.submit.retries) == (".github/workflows/ci.yml", CI, 2)
    assert request.submit.git.repository == "app"


def test_engine_file_is_registered_with_cron_schedules(cli: Cli, triggers: FakeTriggers, tmp_path: Path) -> None:
    file = tmp_path / "words.yml"
    file.write_text("coterie: 1\nid: words\ninputs: {day: {}}\nsteps:\n  say: {type: output, values: {a: 1}}\n")
    missing = cli("workflow", "register", str(file), "--input", "day=monday")
    assert (missing.code, "--cron '0 3 * * *'" in missing.err) == (2, True)
    times = ("--cron", "0 3 * * *", "--cron", "0 4 * * *")
    assert cli("workflow", "register", str(file), *times, "--input", "day=monday", "--overlap", "skip").code == 0
    request = triggers.requests[-1]
    assert (request.name, request.overlap) == ("words", "skip")
    assert json.loads(request.submit.text)["on"]["schedule"] == [{"cron": "0 3 * * *"}, {"cron": "0 4 * * *"}]
    assert (
        "--retries applies only to GitHub Actions workflows"
        in cli("workflow", "register", str(file), *times, "--retries", "2").err
    )
    actions = tmp_path / "ci.yml"
    actions.write_text("on: push\njobs: {a: {runs-on: x, steps: [{run: a}]}}\n")
    assert "--cron applies only to `coterie: 1` files" in cli("workflow", "register", str(actions), *times).err


def test_required_dispatch_input_does_not_block_registering_a_schedule(cli: Cli, tmp_path: Path) -> None:
    file = tmp_path / "both.yml"
    file.write_text(
        "on: {schedule: [{cron: '0 5 * * *'}], workflow_dispatch: {inputs: {who: {required: true}}}}\n"
        "jobs: {a: {runs-on: x, steps: [{run: make}]}}\n"
    )
    assert cli("workflow", "register", str(file)).code == 0
    assert "the input 'who' is required" in cli("workflow", "submit", str(file)).err


def test_lists_and_unregisters_workflows(cli: Cli) -> None:
    assert "0 5 * * * Europe/Berlin" in cli("workflow", "registered").out
    assert [
        registration["name"] for registration in cli("workflow", "registered", "--json").json()["registrations"]
    ] == ["nightly"]
    assert cli("workflow", "unregister", "nightly").code == 0
    again = cli("workflow", "unregister", "nightly")
    assert (again.code, "no workflow 'nightly' is registered" in again.err) == (5, True)
    assert "no workflows are registered" in cli("workflow", "registered").err


def test_trigger_sends_an_event_to_registered_workflows(cli: Cli, triggers: FakeTriggers, tmp_path: Path) -> None:
    payload = tmp_path / "event.json"
    payload.write_text(json.dumps({"after": "1" * 40}))
    result = cli("workflow", "trigger", "push", "--ref", "main", "--payload", str(payload))
    assert result.lines == ["✓ nightly: run abcdefghijkl (it listens to push)", "– other: not started: it is deaf"]
    assert triggers.events[0].payload == {"after": "1" * 40, "ref": "refs/heads/main"}
    cli("workflow", "trigger", "repository_dispatch", "--type", "deploy")
    assert triggers.events[1].payload == {"action": "deploy"}
    assert cli("workflow", "trigger", "workflow_dispatch", "--workflow", "nightly").code == 0
    assert [event.workflow for event in triggers.events[-2:]] == ["", "nightly"]
    assert cli("workflow", "trigger", "push", "-w", "nightly", "--directory", ".").code == 2
    assert cli("workflow", "trigger", "issues", "--ref", "main").code == 2
    assert cli("workflow", "trigger", "no event!").code != 0


def test_trigger_fails_if_an_error_kept_everything_from_starting(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    outcomes = [OutcomeView("other", None, "it is deaf")]

    async def trigger(*_: object) -> tuple[OutcomeView, ...]:
        return tuple(outcomes)

    monkeypatch.setattr(FakeTriggers, "trigger", trigger)
    assert cli("workflow", "trigger", "push").code == 0
    outcomes.append(OutcomeView("deploy", None, "it cannot be started", OutcomeErrorView("try-later", 75, "wait")))
    result = cli("workflow", "trigger", "push")
    assert (result.code, "hint: wait" in result.err) == (75, True)
    result = cli("workflow", "trigger", "push", "--json")
    assert (result.code, json.loads(result.err)["error"]["code"]) == (75, "try-later")
    assert len(json.loads(result.out)["outcomes"]) == 2
    outcomes.append(OutcomeView("nightly", RUN, "it listens to push"))
    assert cli("workflow", "trigger", "push").code == 0


def test_trigger_fails_if_the_workflow_of_a_directory_is_invalid(cli: Cli, work: WorkTree) -> None:
    work.commit({".github/workflows/ci.yml": "on: push\njobs: 3\n"})
    result = cli("workflow", "trigger", "push", "--directory", str(work.directory))
    assert (result.code, "hint:" in result.err) == (65, True)


def test_trigger_treats_the_last_commit_of_a_directory_as_a_push(
    cli: Cli, fake_daemon: FakeDaemon, work: WorkTree
) -> None:
    directory = str(work.directory)
    first = cli("workflow", "trigger", "push", "--directory", directory)
    assert first.lines == [
        "– ci.yml: not started: no changed path matches src/**",
        "– issues.yml: not started: it is not triggered by push; its triggers are issues",
    ]
    after = work.commit({"src/a": "2"})
    second = cli("workflow", "trigger", "push", "--directory", directory, "--json").json()["outcomes"]
    assert [outcome["run"] for outcome in second] == [RUN, None]
    (request,) = fake_daemon.submitted
    assert (request.event, request.payload) == ("push", {"ref": "refs/heads/main", "after": after})


def test_adds_the_origin_of_the_current_clone_and_removes_it(
    cli: Cli, triggers: FakeTriggers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    work = WorkTree.create(tmp_path / "clone")
    work.git("remote", "add", "origin", "https://git.example.org/acme/hub")
    monkeypatch.chdir(work.directory)
    monkeypatch.setattr("sys.stdin", io.StringIO("\ufeffsecret\r\n"))
    result = cli("repository", "add", "--with-token")
    assert (result.code, result.out) == (0, "hub\n")
    assert triggers.added == [("https://git.example.org/acme/hub", "secret", None)]
    assert [cli("repository", "remove", "hub").code for _ in range(2)] == [0, 5]


def test_comment_commands_change_only_on_request(cli: Cli, triggers: FakeTriggers) -> None:
    for options, expected in ((["--comment-commands"], True), (["--no-comment-commands"], False), ([], None)):
        assert cli("repository", "add", "https://git.example.org/acme/hub", *options).code == 0
        assert triggers.comment_commands is expected


def test_a_problem_names_its_repository_once(cli: Cli, triggers: FakeTriggers) -> None:
    cli("repository", "watch", "/srv/hub.git", "--name", "acme/hub")
    triggers.directories["/srv/hub.git"] = replace(triggers.directories["/srv/hub.git"], problem="acme/hub: not found")
    assert cli("repository", "list").out.splitlines()[-1] == "acme/hub: not found"


def test_watches_and_unwatches_a_git_directory(cli: Cli, triggers: FakeTriggers) -> None:
    result = cli("repository", "watch", "/srv/hub.git", "--branch", "main", "--branch", "v*", "--name", "acme/hub")
    assert (result.code, result.out) == (0, "acme/hub\n")
    assert triggers.directories["/srv/hub.git"].branches == ("main", "v*")
    assert "/srv/hub.git" in cli("repository", "list").out
    assert cli("repository", "unwatch", "/srv/hub.git").code == 0
    assert cli("repository", "unwatch", "/srv/hub.git").code == 5


@pytest.mark.parametrize(
    ("trigger_key", "words"),
    [
        (f"push/refs/heads/a/b/{'1' * 40}", "push of 1111111111 to refs/heads/a/b"),
        (f"push/refs/heads/a/b/{'1' * 40}/57", "push of 1111111111 to refs/heads/a/b"),
        (f"pull_request/7/opened/{'1' * 40}", "pull request #7 at 1111111111 (opened)"),
        ("workflow_run/abcdefghijklmnop/completed", "workflow_run, because abcdefghijkl was completed"),
        ("push/0f0f", ""),
        (None, ""),
    ],
)
def test_formats_a_trigger_key(trigger_key: str | None, words: str) -> None:
    assert format_trigger(trigger_key) == words


def test_formats_a_schedule_that_contains_slashes() -> None:
    due = format_local_time("2026-12-18T05:10:00+00:00")
    assert format_trigger("schedule/*/10 5 * * */1797570600000") == f"schedule */10 5 * * *, due {due}"


def test_a_clone_is_submitted_under_the_recorded_name_of_its_local_origin(
    cli: Cli, fake_daemon: FakeDaemon, triggers: FakeTriggers, work: WorkTree
) -> None:
    work.git("remote", "add", "origin", "/srv/git/shop.git")
    file = str(work.directory / ".github/workflows/ci.yml")
    cli("submit", file)
    triggers.directories["shop"] = replace(APP, repository="acme/store", bound_names=("/srv/git/shop.git",))
    cli("submit", file)
    assert [request.git.repository for request in fake_daemon.submitted] == ["shop", "acme/store"]


@pytest.mark.parametrize("is_public", [True, False])
def test_adding_a_public_repository_names_the_policy_key_for_forks(
    cli: Cli, triggers: FakeTriggers, monkeypatch: pytest.MonkeyPatch, is_public: bool
) -> None:
    add = triggers.add

    async def add_with_visibility(*arguments: Any, **options: Any) -> object:
        return replace(await add(*arguments, **options), is_public=is_public)

    monkeypatch.setattr(triggers, "add", add_with_visibility)
    assert ("untrusted: false" in cli("repository", "add", "https://git.example.org/acme/hub").err) == is_public
