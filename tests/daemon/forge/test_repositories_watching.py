"""Tests that pushes to a watched repository start its workflows, once."""

import json
from collections.abc import AsyncGenerator
from pathlib import Path

import pytest
import trio

from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.forge.repositories.watch_list import WatchList
from coterie.forge.repositories.watcher import RepositoryWatcher
from coterie.source.extraction import unpack_source
from coterie.system.disk import DiskFailed
from coterie_protocols.clock.ops import Submit
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.workflow.document import decode_submission_untrusted
from support.git_repository import WorkTree
from support.service_harness import ServiceHarness

CI = "on: {push: {branches: [main]}}\njobs: {a: {runs-on: nowhere, steps: [{run: make}]}}\n"
NIGHTLY = "on: {schedule: [{cron: '0 5 * * *'}]}\njobs: {a: {runs-on: nowhere, steps: [{run: make}]}}\n"
FOLDER = ".github/workflows"


class Scene:
    """A house that watches a repository; each look is asked for."""

    def __init__(self, tmp_path: Path) -> None:
        self.house = ServiceHarness(tmp_path / "house")
        self.tmp_path = tmp_path
        self.work = WorkTree.create(tmp_path / "app")
        self.work.commit({f"{FOLDER}/ci.yml": CI, "a": "1"}, "first")
        home = self.house.peer_harness
        self.registered = WorkflowRegistry(
            home.peer, self.house.blobs, home.blob_fetcher, home.key, self.house.submitter
        )
        self.watching = self.restarted()

    def restarted(self) -> RepositoryWatcher:
        """The watcher of a new life, with what was kept."""
        folder = self.tmp_path / "commits"
        folder.mkdir(exist_ok=True)
        watch_list = WatchList(self.tmp_path / "repositories.json")
        return RepositoryWatcher(watch_list, self.registered, self.house.blobs, folder, 0.05)

    async def watch(self, *branches: str) -> None:
        await self.watching.watch(str(self.work.directory), "", branches)

    async def look(self) -> None:
        await self.watching.poll_all()

    def submits(self) -> list[Submit]:
        return [run.submission.op for run in self.house.peer_harness.replica.state.runs if run.submission]

    def files_of(self, submit: Submit) -> Path:
        assert submit.source is not None
        out = self.tmp_path / "out"
        unpack_source(self.house.blobs.get_path(submit.source), out)
        return out


@pytest.fixture
async def scene(tmp_path: Path) -> AsyncGenerator[Scene]:
    scene = Scene(tmp_path)
    async with scene.house.peer_harness.start():
        yield scene


async def test_a_new_commit_starts_its_own_workflows_with_its_own_files(scene: Scene) -> None:
    await scene.watch()
    await scene.look()
    assert scene.submits() == []  # what was there already starts nothing
    commit = scene.work.commit({"a": "2"}, "second")
    scene.work.write({"a": "dirty"})
    await scene.look()
    (submit,) = scene.submits()
    assert submit.event == "push"
    assert submit.trigger_key is not None
    assert submit.trigger_key.key == f"push/refs/heads/main/{commit}"
    assert (scene.files_of(submit) / "a").read_text() == "2"
    await scene.look()
    assert len(scene.submits()) == 1


async def test_a_daemon_that_was_away_starts_what_was_pushed_meanwhile_and_nothing_twice(scene: Scene) -> None:
    await scene.watch()
    before = (scene.tmp_path / "repositories.json").read_bytes()
    scene.work.commit({"a": "2"})
    scene.watching = scene.restarted()
    await scene.look()
    assert len(scene.submits()) == 1
    (scene.tmp_path / "repositories.json").write_bytes(before)  # killed before it noted what it had seen
    scene.watching = scene.restarted()
    await scene.look()
    assert len(scene.submits()) == 1


async def test_two_clones_that_are_watched_give_one_run(scene: Scene) -> None:
    other = scene.tmp_path / "clone" / "app"
    scene.work.git("clone", "--quiet", ".", str(other))
    await scene.watch()
    await scene.watching.watch(str(other), "", ())
    scene.work.commit({"a": "2"})
    WorkTree(other).git("pull", "--quiet")
    await scene.watching.watch(str(other), "app", ())
    await scene.look()
    assert len(scene.submits()) == 1


async def test_only_branches_that_count_start_something(scene: Scene) -> None:
    await scene.watch("release/**")
    scene.work.commit({"a": "2"})
    await scene.look()
    assert scene.submits() == []
    with pytest.raises(UserError, match="Invalid pattern"):
        await scene.watch("a[")


async def test_schedules_are_those_of_the_default_branch_and_follow_it(scene: Scene) -> None:
    scene.work.commit({f"{FOLDER}/nightly.yml": NIGHTLY})
    await scene.watch()
    (view,) = scene.registered.list_registrations()
    assert view.name == f"app:{FOLDER}/nightly.yml"
    scene.work.git("checkout", "--quiet", "-b", "topic")
    scene.work.commit({f"{FOLDER}/nightly.yml": NIGHTLY.replace("0 5", "0 7")})
    await scene.look()
    assert [each.cron for each in scene.registered.list_registrations()[0].schedules] == ["0 5 * * *"]
    scene.work.git("checkout", "--quiet", "main")
    scene.work.git("merge", "--quiet", "topic")
    await scene.look()
    assert [each.cron for each in scene.registered.list_registrations()[0].schedules] == ["0 7 * * *"]
    scene.work.git("rm", "--quiet", f"{FOLDER}/nightly.yml")
    scene.work.git("commit", "--quiet", "--message", "no more")
    await scene.look()
    assert scene.registered.list_registrations() == ()


async def test_what_is_no_longer_watched_leaves_nothing_behind(scene: Scene) -> None:
    scene.work.commit({f"{FOLDER}/nightly.yml": NIGHTLY})
    await scene.watch()
    await scene.watching.unwatch(str(scene.work.directory))
    assert scene.watching.list_watched() == ()
    assert scene.registered.list_registrations() == ()
    with pytest.raises(NotFound):
        await scene.watching.unwatch(str(scene.work.directory))


async def test_a_broken_workflow_holds_up_no_other_and_a_lost_repository_is_told(scene: Scene) -> None:
    await scene.watch()
    scene.work.commit({f"{FOLDER}/bad.yml": "on: push\njobs: 7\n", "a": "2"})
    await scene.look()
    assert len(scene.submits()) == 1
    scene.work.directory.rename(scene.tmp_path / "elsewhere")
    await scene.look()
    (view,) = scene.watching.list_watched()
    assert "No such file" in view.problem


async def test_a_push_that_the_disk_refuses_is_started_once_there_is_room(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    await scene.watch()
    scene.work.commit({"a": "2"})

    def full(path: Path) -> Cid:
        raise DiskFailed(f"{path}: no space left")

    with monkeypatch.context() as patch:
        patch.setattr(scene.house.blobs, "put_file", full)
        await scene.look()
        assert scene.submits() == []
        assert "no space left" in scene.watching.list_watched()[0].problem
    await scene.look()
    assert len(scene.submits()) == 1
    assert scene.watching.list_watched()[0].problem == ""


async def test_the_watcher_looks_by_itself(scene: Scene) -> None:
    await scene.watch()
    scene.work.commit({"a": "2"})
    async with trio.open_nursery() as nursery:
        nursery.start_soon(scene.watching.run)
        with scene.house.service.watch_changes() as changes:
            with trio.fail_after(20):
                while not scene.submits():
                    await anext(changes)
        nursery.cancel_scope.cancel()


READS = "on: push\njobs: {a: {runs-on: nowhere, steps: [{run: 'echo ${{ vars.WHOSE }}'}]}}\n"


async def pushed_variable(scene: Scene) -> str | None:
    """Pushes a commit, and returns the variable WHOSE as its run reads it."""
    commit = scene.work.commit({f"{FOLDER}/ci.yml": READS})
    await scene.look()
    submit = next(each for each in scene.submits() if each.trigger_key and each.trigger_key.key.endswith(commit))
    plan = decode_submission_untrusted(scene.house.blobs.get_path(submit.plan).read_bytes())
    return plan.variables.get("", {}).get("WHOSE")


async def test_a_new_origin_makes_no_other_repository_of_what_is_watched(scene: Scene) -> None:
    variables = scene.house.service.values.variables
    variables.set("WHOSE", "", "web's", "github.com/acme/web")
    variables.set("WHOSE", "", "app's", "github.com/acme/app")
    scene.work.git("remote", "add", "origin", "git@github.com:acme/app.git")
    await scene.watch()
    scene.work.git("remote", "set-url", "origin", "git@github.com:acme/web.git")
    assert await pushed_variable(scene) == "app's"
    scene.watching = scene.restarted()
    assert await pushed_variable(scene) == "app's"
    await scene.watch()  # by the user, who can see what it is now
    assert await pushed_variable(scene) == "web's"


async def test_what_release_0_1_0_watched_is_known_by_its_origin_and_folder(scene: Scene) -> None:
    scene.work.git("remote", "add", "origin", "git@github.com:acme/app.git")
    await scene.watch()
    path = scene.tmp_path / "repositories.json"
    document = json.loads(path.read_text())
    del document["watched"][0]["bound_names"]
    path.write_text(json.dumps(document))
    scene.house.service.values.variables.set("WHOSE", "", "app's", "github.com/acme/app")
    scene.watching = scene.restarted()
    assert await pushed_variable(scene) == "app's"
    assert scene.watching.list_watched()[0].bound_names == ("github.com/acme/app", str(scene.work.directory))
