"""The server of a called workflow fails while a poller plans a commit."""

from collections.abc import AsyncGenerator
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from coterie.actions.runner.actions.action_finder import load_called_workflows
from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.forge.repositories import host_outages
from coterie.forge.repositories.host_outages import OUTAGE_MEMORY_S, RETRY_S_MAX, HostOutages
from coterie.source.git.git_command import GitFailed
from coterie_protocols.errors import UserError
from daemon.actions.runner.actions.test_action_sources import serve_hub
from daemon.forge.repositories.test_hostile_commits import CI, build_caller, list_errors
from daemon.forge.repositories.test_hostile_commits import harness as harness
from daemon.forge.repositories.test_hostile_commits import work as work
from support.git_repository import WorkTree
from support.repository_harness import JOBS, RepositoryHarness

CALLER = build_caller(f"me/hello/{CI}@main", "{push: , schedule: [{cron: '0 3 * * *'}]}")
Status = dict[str, int]


@pytest.fixture
async def status(harness: RepositoryHarness) -> AsyncGenerator[Status]:
    hub, submitter, status = harness.tmp_path / "hub", harness.registry.submitter, {"anonymous": 503}
    WorkTree.create(hub / "me/hello").commit({CI: f"on: workflow_call\n{JOBS}"})
    async with serve_hub(hub, status) as web:
        submitter.sources = replace(submitter.sources, url=web.url)
        yield status


@pytest.mark.slow
@pytest.mark.parametrize("failure", [503, 429, "Connection refused", "git timed out after 30 s"])
async def test_a_push_and_its_schedule_outlast_a_short_outage(
    harness: RepositoryHarness, work: WorkTree, status: Status, monkeypatch: pytest.MonkeyPatch, failure: int | str
) -> None:
    async def fail(*_: object, **__: object) -> None:
        raise GitFailed(failure)

    work.commit({CI: CALLER})
    with monkeypatch.context() as patch:
        if isinstance(failure, int):
            status["anonymous"] = failure
        else:
            patch.setattr("coterie.actions.runner.actions.action_git.git", fail)
        await harness.poll()
    [state] = harness.service.sync.states.values()
    assert str(failure) in state.problem
    status["anonymous"] = 200
    await harness.poll()
    assert list_errors(harness) == [""]
    assert list(harness.list_registered().values()) == [("0 3 * * *",)]


@pytest.mark.slow
async def test_a_long_outage_fails_the_run_and_blocks_no_other_branch(
    harness: RepositoryHarness, work: WorkTree, status: Status, monkeypatch: pytest.MonkeyPatch
) -> None:
    work.commit({CI: CALLER})
    work.git("switch", "--create", "other")
    work.commit({CI: f"on: push\n{JOBS}"})
    work.git("switch", "main")
    await harness.poll()
    assert list_errors(harness) == [""]
    monkeypatch.setattr(host_outages, "RETRY_S_MAX", 0)
    await harness.poll()
    assert "error: 503" in max(list_errors(harness))
    [state] = harness.service.sync.states.values()
    assert state.is_complete
    assert "error: 503" in state.problems[CI]


@pytest.mark.slow
async def test_a_missing_repository_fails_at_once(harness: RepositoryHarness, work: WorkTree, status: Status) -> None:
    status["anonymous"] = 404
    work.commit({CI: CALLER})
    await harness.poll()
    [error] = list_errors(harness)
    assert "not found" in error


async def test_commands_report_a_server_error_as_a_usage_error(tmp_path: Path) -> None:
    async with serve_hub(tmp_path, {"anonymous": 503}) as web:
        sources = ActionSources(url=web.url, cache=tmp_path / "cache")
        with pytest.raises(UserError) as raised:
            await load_called_workflows(CALLER, {}.get, sources, tmp_path, print, lambda *_: "")
    assert (raised.value.code, raised.value.exit_code) == ("usage", 2)


async def test_only_a_new_outage_is_retried(autojump_clock: object) -> None:
    outages = HostOutages()
    assert outages.record("a")
    outages.forget_short()
    await trio.sleep(RETRY_S_MAX)
    assert outages.record("a")
    await trio.sleep(2 * OUTAGE_MEMORY_S)  # a long interval between polls must not restart the limit
    assert not outages.record("a")
    outages.forget_short()
    assert (outages.record("a"), outages.record("b")) == (False, True)
    await trio.sleep(OUTAGE_MEMORY_S)
    assert outages.record("a")
