"""Tests for `RepositorySync`: allowed pushes and schedules run exactly once, whichever member syncs."""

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
WORKFLOWS_DIR = ".github/workflows"
REPOSITORY = RemoteRepository(parse_host("github.com", {}), "Acme", "app", "main")
NAME = "Acme/app:.github/workflows/nightly.yml"


class SyncHarness:
    """A member that syncs a repository on demand."""

    def __init__(self, tmp_path: Path) -> None:
        self.node = ServiceHarness(tmp_path / "node")
        self.commits_dir = tmp_path / "commits"
        self.commits_dir.mkdir()
        self.work = WorkTree.create(tmp_path / "app")
        self.commit({"ci": CI, "scrape": SCRAPE}, a="1")
        peer_harness = self.node.peer_harness
        self.registry = WorkflowRegistry(
            peer_harness.peer, self.node.blobs, peer_harness.blob_fetcher, peer_harness.key, self.node.submitter
        )
        self.replace_syncer()

    def replace_syncer(self, *allow: str) -> None:
        """Start a new syncer that knows only what is in the event log."""
        patterns = allow or ("github.com/acme/app",)
        self.repository_sync = RepositorySync(
            self.node.peer_harness.peer, self.registry, self.node.blobs, self.commits_dir, patterns
        )

    def commit(self, workflows: dict[str, str], **files: str) -> str:
        return self.work.commit({**{f"{WORKFLOWS_DIR}/{name}.yml": text for name, text in workflows.items()}, **files})

    async def sync(self) -> None:
        await self.repository_sync.sync(REPOSITORY, await open_repository(self.work.directory))

    def list_runs(self) -> list[tuple[str, str]]:
        """Return the workflow file and trigger key of each triggered run."""
        submits = [run.submission.op for run in self.node.peer_harness.replica.state.runs if run.submission]
        return [
            (entry.trigger_key.workflow.rpartition("/")[2], entry.trigger_key.key)
            for entry in submits
            if entry.trigger_key
        ]

    def get_last_submit(self) -> Submit:
        submission = self.node.peer_harness.replica.state.runs[-1].submission
        assert submission is not None
        return submission.op


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncGenerator[SyncHarness]:
    harness = SyncHarness(tmp_path)
    async with harness.node.peer_harness.start():
        yield harness


async def test_a_push_starts_the_tagged_workflows_of_that_commit(harness: SyncHarness) -> None:
    await harness.sync()
    assert harness.list_runs() == []  # Commits that predate the first sync trigger nothing.
    commit = harness.commit({}, a="2")
    await harness.sync()
    await harness.sync()
    assert harness.list_runs() == [("scrape.yml", f"push/refs/heads/main/{commit}")]
    facts = harness.get_last_submit().facts
    assert facts is not None
    assert (facts.repository, facts.ref, facts.tags) == ("github.com/acme/app", "refs/heads/main", {"": ("p2p-only",)})


async def test_a_successor_starts_missed_pushes_without_duplicates(harness: SyncHarness) -> None:
    await harness.sync()
    first = harness.commit({}, a="2")
    await harness.sync()
    harness.replace_syncer()
    await harness.sync()
    assert len(harness.list_runs()) == 1
    second = harness.commit({}, a="3")
    harness.replace_syncer()
    await harness.sync()
    assert [key.rpartition("/")[2] for _, key in harness.list_runs()] == [first, second]


async def test_only_allowed_refs_trigger_runs(harness: SyncHarness) -> None:
    harness.work.git("branch", "next")
    await harness.sync()
    harness.work.git("checkout", "--quiet", "next")
    harness.commit({}, a="2")
    await harness.sync()
    assert harness.list_runs() == []
    harness.replace_syncer("github.com/acme/*@next", "github.com/acme/*@release/*")
    await harness.sync()
    assert harness.list_runs() == []  # The commit predates the pattern.
    harness.work.git("checkout", "--quiet", "-b", "release/1")
    created = harness.commit({}, a="3")
    await harness.sync()
    assert harness.list_runs() == [("scrape.yml", f"push/refs/heads/release/1/{created}")]


def registered(harness: SyncHarness) -> dict[str, tuple[tuple[str, str], ...]]:
    """Return the schedules of the shared registrations, by name."""
    registrations = harness.node.peer_harness.replica.state.registrations.items()
    return {name: entry.op.schedules for name, entry in registrations if entry.op.shared}


async def test_scheduled_workflows_are_registered_from_the_default_branch(harness: SyncHarness) -> None:
    harness.commit({"nightly": NIGHTLY, "untagged": NIGHTLY.replace("P2P", "")})
    await harness.sync()
    assert registered(harness) == {NAME: (("0 5 * * *", "UTC"),)}
    harness.commit({"nightly": NIGHTLY.replace("0 5", "0 6")})
    harness.replace_syncer()
    await harness.sync()
    assert registered(harness) == {NAME: (("0 6 * * *", "UTC"),)}
    harness.work.git("rm", "--quiet", f"{WORKFLOWS_DIR}/nightly.yml")
    harness.commit({}, a="2")
    await harness.sync()
    assert registered(harness) == {}


async def test_workflows_are_unregistered_when_the_default_branch_is_disallowed(harness: SyncHarness) -> None:
    harness.commit({"nightly": NIGHTLY})
    await harness.sync()
    harness.replace_syncer("github.com/acme/app@next")
    await harness.sync()
    assert registered(harness) == {}


async def test_a_non_leader_registers_nothing(harness: SyncHarness) -> None:
    harness.commit({"nightly": NIGHTLY})
    await harness.repository_sync.sync(REPOSITORY, await open_repository(harness.work.directory), is_leader=False)
    assert registered(harness) == {}
