"""Tests for what a run's summary says about its request, its forge, and the commits that broke its branch."""

from dataclasses import asdict, replace
from pathlib import Path
from typing import cast

import pytest

from coterie.cli.render.run_context import format_breakage, format_request
from coterie.cluster.overview.overview import OverviewService
from coterie.cluster.overview.views import RunRow
from coterie.cluster.triggers.views import RepositoryView
from coterie.formats.documents import RunDocument, RunRowDocument
from coterie.node.store.blobs.file_blobs import FileBlobs
from coterie_protocols.clock.ops import Rerun, RunFacts, RunId, Status, Submit
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.workflow.blobs.document import encode_submission
from coterie_protocols.workflow.model import Json, Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata
from protocols.builders import EventBuilder, claim, done, run_of, submit
from support.service_harness import REQUEST, ServiceHarness, make_two_member_harness

PLAN = plan_workflow("ci.yml", "on: push\njobs: {t: {runs-on: x, steps: [{run: make}]}}", event="push")
GITEA = Provenance("id", "gitea", server_url="https://git.example.org")


class Branch:
    """The runs of a branch whose commits are named by one hexadecimal digit."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.events = directory, EventBuilder()
        self.events.join(2)
        self.blobs = FileBlobs(directory / "blobs", 10_000_000)
        self.ops: dict[RunId, Submit] = {}

    def push(self, commits: str, status: Status, file: str = "ci.yml", provenance: Provenance = GITEA) -> RunId:
        """Add a run for a push. The first of `commits` is the branch's previous head."""
        before, *pushed = (digit * 40 for digit in commits)
        listed: list[Json] = [
            {"id": sha, "message": f"Add {sha[0]}\n\nWhy.", "author": {"name": "Ada"}} for sha in pushed
        ]
        git = RunMetadata(sha=pushed[-1], repository="a/b").with_provenance(provenance)
        plan = self.blobs.put(
            encode_submission(Submission(PLAN, "push", {"before": before, "commits": listed}, {}, git))
        )
        return self._add(replace(submit(), plan=plan, facts=RunFacts("a/b", "refs/heads/main", workflow=file)), status)

    def rerun(self, run: RunId, status: Status) -> RunId:
        return self._add(replace(self.ops[run], rerun=Rerun(run, 2, False, "")), status)

    def _add(self, op: Submit, status: Status) -> RunId:
        run = run_of(self.events.write(1, op, time_ms=1_000 * (len(self.ops) + 2)))
        self.events.write(2, done(run, self.events.write(2, claim(run)), status))
        self.ops[run] = op
        return run

    def build_overview(self) -> OverviewService:
        return OverviewService(ServiceHarness(self.directory, self.events, slots=0).service)

    async def get_latest(self) -> RunRow:
        recorded = RepositoryView("", "a/b", (), "main", 0, None, "")
        return (await self.build_overview().summarize_repositories([recorded])).repositories[0].latest[0]


@pytest.fixture
def branch(tmp_path: Path) -> Branch:
    return Branch(tmp_path)


def list_suspects(row: RunRow) -> tuple[str, bool]:
    assert row.breakage is not None
    return "".join(commit.sha[0] for commit in row.breakage.commits), row.breakage.is_complete


async def test_the_commits_before_the_first_failure_are_named(branch: Branch) -> None:
    green = branch.push("01", "success")
    branch.push("12", "cancelled")
    branch.push("23", "success", "docs.yml")
    red = branch.push("345", "failure")
    innocent = branch.push("56", "failure")
    row = await branch.get_latest()
    assert (row.run, list_suspects(row)) == (innocent, ("5432", True))
    assert row.breakage is not None
    assert row.breakage == (await branch.build_overview().get_row(innocent)).breakage
    assert (row.breakage.last_success, row.breakage.first_failure) == (green, red)
    assert row.breakage.compare_url == f"https://git.example.org/a/b/compare/{'1' * 40}...{'5' * 40}"
    assert list(format_breakage(cast(RunRowDocument, asdict(row))))[:2] == [
        f"failing on main since run {red[:12]}; 4 commits since it succeeded in run {green[:12]}:",
        "  5555555 Add 5 (Ada)",
    ]


async def test_a_branch_that_has_recovered_is_not_called_failing(branch: Branch) -> None:
    branch.push("01", "success")
    red = branch.push("12", "failure")
    branch.push("23", "success", "docs.yml")
    fixed = branch.push("34", "success")
    branch.push("45", "success")
    line = next(format_breakage(cast(RunRowDocument, asdict(await branch.build_overview().get_row(red)))))
    assert line.startswith(f"failed on main from this run until run {fixed[:12]} succeeded;")


async def test_a_push_without_runs_makes_the_list_incomplete(branch: Branch) -> None:
    branch.push("01", "success")
    branch.push("23", "failure")
    assert list_suspects(await branch.get_latest()) == ("3", False)


async def test_nothing_is_blamed_without_an_earlier_success(branch: Branch) -> None:
    branch.push("01", "failure")
    assert (await branch.get_latest()).breakage is None


async def test_a_rerun_counts_only_for_its_own_commit(branch: Branch) -> None:
    flaky = branch.push("01", "failure")
    red = branch.push("12", "failure")
    branch.rerun(flaky, "success")
    row = await branch.get_latest()
    assert (row.run, list_suspects(row)) == (red, ("2", True))


@pytest.mark.parametrize(
    ("provenance", "pull_request_url"),
    [
        (GITEA, "https://git.example.org/a/b/pulls/7"),
        (Provenance("id", "github", server_url="https://github.com"), "https://github.com/a/b/pull/7"),
        (replace(GITEA, server_url="javascript:alert(1)//"), ""),
        (replace(GITEA, host_type="git"), ""),
    ],
)
async def test_a_run_links_to_its_forge(branch: Branch, provenance: Provenance, pull_request_url: str) -> None:
    branch.push("01", "success", provenance=replace(provenance, pull_request=7))
    row = await branch.get_latest()
    assert row.pull_request_url == pull_request_url
    assert row.commit_url == (pull_request_url and f"{provenance.server_url}/a/b/commit/{'1' * 40}")


@pytest.mark.slow
async def test_the_request_has_default_inputs_and_shows_them_as_text(tmp_path: Path) -> None:
    _, harness = make_two_member_harness(tmp_path)
    async with harness.peer_harness.start():
        run = await harness.service.submit(replace(REQUEST, event="workflow_dispatch", inputs={}))
        row = await OverviewService(harness.service).get_row(run.run)
    assert (row.inputs, row.requested_by) == ({"target": "test"}, "home")
    row = replace(row, inputs={"version": "v1", "note": "a\x1b[2K\nb", "tag": ""})
    lines = format_request(cast(RunDocument, asdict(run)), cast(RunRowDocument, asdict(row)))
    assert list(lines) == ["requested by home", "input version: v1", r'input note: "a\u001b[2K\nb"', 'input tag: ""']
