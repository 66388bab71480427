"""Repositories that are looked after: allowed pushes and times run once, whoever looks, and nothing else does."""

from collections.abc import AsyncGenerator
from pathlib import Path

import pytest

from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.forge.hosts import parse_host
from coterie.forge.repositories.git import open_repository
from coterie.forge.sync.mirrors import RemoteRepository
from coterie.forge.sync.repository_sync import RepositorySync
from coterie_protocols.clock.ops import Submit
from support.git_repository import WorkTree
from support.service_harness import ServiceHarness

JOBS = "jobs: {a: {runs-on: nowhere, steps: [{run: make}]}}\n"
SCRAPE = f"# P2P: p2p-only\non: push\n{JOBS}"
NIGHTLY = f"# P2P: p2p-eligible\non: {{schedule: [{{cron: '0 5 * * *'}}]}}\n{JOBS}"
CI = f"on: push\n{JOBS}"
FOLDER = ".github/workflows"
PLACE = RemoteRepository(parse_host("github.com", {}), "Acme", "app", "main")
NAME = "Acme/app:.github/workflows/nightly.yml"


class Scene:
    """A member that looks at a repository whenever it is asked to."""

    def __init__(self, tmp_path: Path) -> None:
        self.house = ServiceHarness(tmp_path / "house")
        self.folder = tmp_path / "commits"
        self.folder.mkdir()
        self.work = WorkTree.create(tmp_path / "app")
        self.commit({"ci": CI, "scrape": SCRAPE}, a="1")
        home = self.house.peer_harness
        self.registered = WorkflowRegistry(
            home.peer, self.house.blobs, home.blob_fetcher, home.key, self.house.submitter
        )
        self.successor()

    def successor(self, *allow: str) -> None:
        """Somebody who knows what stands in the clock, and no more."""
        patterns = allow or ("github.com/acme/app",)
        self.looking = RepositorySync(
            self.house.peer_harness.peer, self.registered, self.house.blobs, self.folder, patterns
        )

    def commit(self, workflows: dict[str, str], **files: str) -> str:
        return self.work.commit({**{f"{FOLDER}/{name}.yml": text for name, text in workflows.items()}, **files})

    async def look(self) -> None:
        await self.looking.sync(PLACE, await open_repository(self.work.directory))

    def runs(self) -> list[tuple[str, str]]:
        """The workflow and the key of each occasion that has a run."""
        submits = [run.submission.op for run in self.house.peer_harness.replica.state.runs if run.submission]
        return [
            (each.trigger_key.workflow.rpartition("/")[2], each.trigger_key.key) for each in submits if each.trigger_key
        ]

    def last(self) -> Submit:
        submission = self.house.peer_harness.replica.state.runs[-1].submission
        assert submission is not None
        return submission.op


@pytest.fixture
async def scene(tmp_path: Path) -> AsyncGenerator[Scene]:
    scene = Scene(tmp_path)
    async with scene.house.peer_harness.start():
        yield scene


async def test_a_push_starts_the_tagged_workflows_of_that_very_commit(scene: Scene) -> None:
    await scene.look()
    assert scene.runs() == []  # what is there when a repository is allowed starts nothing
    commit = scene.commit({}, a="2")
    await scene.look()
    await scene.look()
    assert scene.runs() == [("scrape.yml", f"push/refs/heads/main/{commit}")]
    facts = scene.last().facts
    assert facts is not None
    assert (facts.repository, facts.ref, facts.tags) == ("github.com/acme/app", "refs/heads/main", {"": ("p2p-only",)})


async def test_a_successor_starts_what_was_pushed_since_and_nothing_twice(scene: Scene) -> None:
    await scene.look()
    first = scene.commit({}, a="2")
    await scene.look()
    scene.successor()
    await scene.look()
    assert len(scene.runs()) == 1
    second = scene.commit({}, a="3")
    scene.successor()
    await scene.look()
    assert [key.rpartition("/")[2] for _, key in scene.runs()] == [first, second]


async def test_only_allowed_refs_start_anything(scene: Scene) -> None:
    scene.work.git("branch", "next")
    await scene.look()
    scene.work.git("checkout", "--quiet", "next")
    scene.commit({}, a="2")
    await scene.look()
    assert scene.runs() == []
    scene.successor("github.com/acme/*@next", "github.com/acme/*@release/*")
    await scene.look()
    assert scene.runs() == []  # it was there when the pattern was new
    scene.work.git("checkout", "--quiet", "-b", "release/1")
    created = scene.commit({}, a="3")
    await scene.look()
    assert scene.runs() == [("scrape.yml", f"push/refs/heads/release/1/{created}")]


def registered(scene: Scene) -> dict[str, tuple[tuple[str, str], ...]]:
    """The schedules of what the members look after in turn."""
    known = scene.house.peer_harness.replica.state.registrations.items()
    return {name: each.op.schedules for name, each in known if each.op.shared}


async def test_what_starts_by_itself_is_registered_as_it_is_in_the_default_branch(scene: Scene) -> None:
    scene.commit({"nightly": NIGHTLY, "untagged": NIGHTLY.replace("P2P", "")})
    await scene.look()
    assert registered(scene) == {NAME: (("0 5 * * *", "UTC"),)}
    scene.commit({"nightly": NIGHTLY.replace("0 5", "0 6")})
    scene.successor()
    await scene.look()
    assert registered(scene) == {NAME: (("0 6 * * *", "UTC"),)}
    scene.work.git("rm", "--quiet", f"{FOLDER}/nightly.yml")
    scene.commit({}, a="2")
    await scene.look()
    assert registered(scene) == {}


async def test_workflows_of_a_default_branch_that_is_no_longer_allowed_are_taken_off(scene: Scene) -> None:
    scene.commit({"nightly": NIGHTLY})
    await scene.look()
    scene.successor("github.com/acme/app@next")
    await scene.look()
    assert registered(scene) == {}


async def test_who_only_had_a_delivery_registers_nothing(scene: Scene) -> None:
    scene.commit({"nightly": NIGHTLY})
    await scene.looking.sync(PLACE, await open_repository(scene.work.directory), is_leader=False)
    assert registered(scene) == {}
