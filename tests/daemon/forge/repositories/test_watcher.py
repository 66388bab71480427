"""Tests that pushes to a watched repository start its workflows, once."""

import json
from collections.abc import AsyncGenerator
from pathlib import Path

import pytest
import trio

from coterie.source.extraction import unpack_source
from coterie.system.disk import DiskFailed
from coterie_protocols.clock.ops import Submit
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted
from support.git_repository import WorkTree
from support.repository_harness import WORKFLOWS_DIR, RepositoryHarness

pytestmark = pytest.mark.slow

CI = "on: {push: {branches: [main]}}\njobs: {a: {runs-on: nowhere, steps: [{run: make}]}}\n"
NIGHTLY = "on: {schedule: [{cron: '0 5 * * *'}]}\njobs: {a: {runs-on: nowhere, steps: [{run: make}]}}\n"


class WatcherHarness(RepositoryHarness):
    """A member that watches a repository."""

    def __init__(self, tmp_path: Path) -> None:
        super().__init__(tmp_path)
        self.work = WorkTree.create(tmp_path / "app")
        self.work.commit({f"{WORKFLOWS_DIR}/ci.yml": CI, "a": "1"}, "first")

    async def watch(self, *branches: str) -> None:
        await self.service.watch(str(self.work.directory), "", branches)

    def unpack_files(self, submit: Submit) -> Path:
        assert submit.source is not None
        out = self.tmp_path / "out"
        unpack_source(self.node.blobs.get_path(submit.source), out)
        return out


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncGenerator[WatcherHarness]:
    harness = WatcherHarness(tmp_path)
    async with harness.start():
        yield harness


async def test_a_new_commit_starts_its_own_workflows_with_its_own_files(harness: WatcherHarness) -> None:
    await harness.watch()
    await harness.poll()
    assert harness.list_submits() == []  # Existing commits trigger nothing.
    commit = harness.work.commit({"a": "2"}, "second")
    harness.work.write({"a": "dirty"})
    await harness.poll()
    (submit,) = harness.list_submits()
    assert submit.event == "push"
    assert submit.trigger_key is not None
    assert submit.trigger_key.key == f"push/refs/heads/main/{commit}"
    assert (harness.unpack_files(submit) / "a").read_text() == "2"
    await harness.poll()
    assert len(harness.list_submits()) == 1


async def test_a_restarted_daemon_starts_missed_pushes_without_duplicates(harness: WatcherHarness) -> None:
    await harness.watch()
    before = (harness.tmp_path / "repositories.json").read_bytes()
    harness.work.commit({"a": "2"})
    harness.restart()
    await harness.poll()
    assert len(harness.list_submits()) == 1
    (harness.tmp_path / "repositories.json").write_bytes(before)  # Simulate a crash before the refs were saved.
    harness.restart()
    await harness.poll()
    assert len(harness.list_submits()) == 1


async def test_two_watched_clones_produce_one_run(harness: WatcherHarness) -> None:
    other = harness.tmp_path / "clone" / "app"
    harness.work.git("clone", "--quiet", ".", str(other))
    await harness.watch()
    await harness.service.watch(str(other), "", ())
    harness.work.commit({"a": "2"})
    WorkTree(other).git("pull", "--quiet")
    await harness.service.watch(str(other), "app", ())
    await harness.poll()
    assert len(harness.list_submits()) == 1


async def test_only_matching_branches_trigger_runs(harness: WatcherHarness) -> None:
    await harness.watch("release/**")
    harness.work.commit({"a": "2"})
    await harness.poll()
    assert harness.list_submits() == []
    with pytest.raises(UserError, match="invalid pattern"):
        await harness.watch("a[")


async def test_schedules_follow_the_default_branch(harness: WatcherHarness) -> None:
    harness.work.commit({f"{WORKFLOWS_DIR}/nightly.yml": NIGHTLY})
    await harness.watch()
    (view,) = harness.registry.list_registrations()
    assert view.name == f"app:{WORKFLOWS_DIR}/nightly.yml"
    harness.work.git("checkout", "--quiet", "-b", "topic")
    harness.work.commit({f"{WORKFLOWS_DIR}/nightly.yml": NIGHTLY.replace("0 5", "0 7")})
    await harness.poll()
    assert [entry.cron for entry in harness.registry.list_registrations()[0].schedules] == ["0 5 * * *"]
    harness.work.git("checkout", "--quiet", "main")
    harness.work.git("merge", "--quiet", "topic")
    await harness.poll()
    assert [entry.cron for entry in harness.registry.list_registrations()[0].schedules] == ["0 7 * * *"]
    harness.work.git("rm", "--quiet", f"{WORKFLOWS_DIR}/nightly.yml")
    harness.work.git("commit", "--quiet", "--message", "no more")
    await harness.poll()
    assert harness.registry.list_registrations() == ()


async def test_unwatch_removes_the_registrations(harness: WatcherHarness) -> None:
    harness.work.commit({f"{WORKFLOWS_DIR}/nightly.yml": NIGHTLY})
    await harness.watch()
    await harness.service.unwatch(str(harness.work.directory))
    assert harness.service.list_repositories() == ()
    assert harness.registry.list_registrations() == ()
    with pytest.raises(NotFound):
        await harness.service.unwatch(str(harness.work.directory))


async def test_a_broken_workflow_blocks_no_other_and_a_missing_repository_is_reported(harness: WatcherHarness) -> None:
    await harness.watch()
    harness.work.commit({f"{WORKFLOWS_DIR}/bad.yml": "on: push\njobs: 7\n", "a": "2"})
    await harness.poll()
    assert len(harness.list_submits()) == 2
    harness.work.directory.rename(harness.tmp_path / "elsewhere")
    await harness.poll()
    (view,) = harness.service.list_repositories()
    assert "No such file" in view.problem


async def test_a_push_is_retried_after_a_disk_failure(harness: WatcherHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    await harness.watch()
    harness.work.commit({"a": "2"})

    def full(path: Path) -> Cid:
        raise DiskFailed(f"{path}: no space left")

    with monkeypatch.context() as patch:
        patch.setattr(harness.node.blobs, "put_file", full)
        await harness.poll()
        assert harness.list_submits() == []
        assert "no space left" in harness.service.list_repositories()[0].problem
    await harness.poll()
    assert len(harness.list_submits()) == 1
    assert harness.service.list_repositories()[0].problem == ""


async def test_the_watcher_polls_periodically(harness: WatcherHarness) -> None:
    await harness.watch()
    harness.work.commit({"a": "2"})
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.service.watcher.run)
        with harness.node.service.watch_changes() as changes:
            with trio.fail_after(20):
                while not harness.list_submits():
                    await anext(changes)
        nursery.cancel_scope.cancel()


READS_VARIABLE = "on: push\njobs: {a: {runs-on: nowhere, steps: [{run: 'echo ${{ vars.WHOSE }}'}]}}\n"


async def push_and_read_variable(harness: WatcherHarness) -> str | None:
    """Push a commit and return the value of the variable WHOSE in its run."""
    commit = harness.work.commit({f"{WORKFLOWS_DIR}/ci.yml": READS_VARIABLE})
    await harness.poll()
    submit = next(
        entry for entry in harness.list_submits() if entry.trigger_key and entry.trigger_key.key.endswith(commit)
    )
    plan = decode_submission_untrusted(harness.node.blobs.get_path(submit.plan).read_bytes())
    return plan.variables.get("", {}).get("WHOSE")


async def test_changing_the_origin_does_not_rebind_a_watched_repository(harness: WatcherHarness) -> None:
    variables = harness.node.service.values.variables
    variables.set("WHOSE", "", "web's", "github.com/acme/web")
    variables.set("WHOSE", "", "app's", "github.com/acme/app")
    harness.work.git("remote", "add", "origin", "git@github.com:acme/app.git")
    await harness.watch()
    harness.work.git("remote", "set-url", "origin", "git@github.com:acme/web.git")
    assert await push_and_read_variable(harness) == "app's"
    harness.restart()
    assert await push_and_read_variable(harness) == "app's"
    await harness.watch()  # Watching again explicitly binds the new origin.
    assert await push_and_read_variable(harness) == "web's"


async def test_an_entry_from_release_0_1_0_is_bound_to_its_origin_and_directory(harness: WatcherHarness) -> None:
    harness.work.git("remote", "add", "origin", "git@github.com:acme/app.git")
    await harness.watch()
    path = harness.tmp_path / "repositories.json"
    document = json.loads(path.read_text())
    del document["watched"][0]["bound_names"]
    path.write_text(json.dumps(document))
    harness.node.service.values.variables.set("WHOSE", "", "app's", "github.com/acme/app")
    harness.restart()
    assert await push_and_read_variable(harness) == "app's"
    assert harness.service.list_repositories()[0].bound_names == ("github.com/acme/app", str(harness.work.directory))
