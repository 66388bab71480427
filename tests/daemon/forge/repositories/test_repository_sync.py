"""Tests for `RepositorySync`: allowed pushes and schedules run exactly once, whichever member syncs."""

from collections.abc import AsyncGenerator
from pathlib import Path

import pytest

from coterie.cluster.overview.overview import OverviewService
from coterie.cluster.triggers.views import RepositoryView
from coterie.forge.hosts import parse_host
from coterie.forge.repositories.git import open_repository
from coterie.forge.repositories.subscription import Subscription
from coterie.forge.sync.mirrors import RemoteRepository
from coterie.forge.sync.poller import build_cursors
from coterie_protocols.clock.ops import Submit
from support.git_repository import WorkTree
from support.repository_harness import JOBS, WORKFLOWS_DIR, RepositoryHarness

SCRAPE = f"# P2P: p2p-only\non: push\n{JOBS}"
NIGHTLY = f"# P2P: p2p-eligible\non: {{schedule: [{{cron: '0 5 * * *'}}]}}\n{JOBS}"
CI = f"on: push\n{JOBS}"
REPOSITORY = RemoteRepository(parse_host("github.com", {}), "Acme", "app", "main")
NAME = "Acme/app:.github/workflows/nightly.yml"


class SyncHarness(RepositoryHarness):
    """A member that syncs a discovered repository on demand."""

    def __init__(self, tmp_path: Path) -> None:
        super().__init__(tmp_path)
        self.work = WorkTree.create(tmp_path / "app")
        self.commit({"ci": CI, "scrape": SCRAPE}, a="1")
        self.replace_syncer()

    def replace_syncer(self, *allow: str) -> None:
        """Start a new syncer that knows only what is in the event log."""
        self.allow = allow or ("github.com/acme/app",)
        self.restart()

    def commit(self, workflows: dict[str, str], **files: str) -> str:
        return self.work.commit({**{f"{WORKFLOWS_DIR}/{name}.yml": text for name, text in workflows.items()}, **files})

    async def sync(self, is_leader: bool = True) -> None:
        record = REPOSITORY.build_record("discovered")
        cursors = build_cursors(self.peer.node, record.name)
        subscription = Subscription(
            record,
            (record.name,),
            lambda _: open_repository(self.work.directory),
            cursors,
            allow=self.allow,
            requires_tags=True,
        )
        assert not (await self.service.sync.sync(subscription, is_leader=is_leader)).problem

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


@pytest.mark.slow
async def test_a_deleted_workflow_is_no_result_of_its_branch(harness: SyncHarness) -> None:
    async def list_latest() -> list[str]:
        await harness.sync()
        recorded = RepositoryView("", "github.com/acme/app", (), "main", 0, None, "")
        [summary] = (await OverviewService(harness.node.service).summarize_repositories([recorded])).repositories
        return [row.file.rpartition("/")[2] for row in summary.latest]

    await harness.sync()
    harness.commit({}, a="2")
    assert await list_latest() == ["scrape.yml"]
    harness.work.git("mv", f"{WORKFLOWS_DIR}/scrape.yml", f"{WORKFLOWS_DIR}/fetch.yml")
    harness.commit({}, a="3")
    assert await list_latest() == ["fetch.yml"]
    harness.commit({"scrape": SCRAPE})
    assert sorted(await list_latest()) == ["fetch.yml", "scrape.yml"]


@pytest.mark.slow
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


@pytest.mark.slow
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


@pytest.mark.slow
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
    await harness.sync(is_leader=False)
    assert registered(harness) == {}
