"""A poller reads the commits of forks, and the workflows that they call, outside any sandbox."""

import errno
import threading
from collections.abc import AsyncGenerator
from pathlib import Path

import pytest
import trio

from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.forge.repositories import commit_workflows
from coterie.system.input_files import read_workflow_in_tree
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.git_repository import WorkTree
from support.repository_harness import JOBS, WORKFLOWS_DIR, RepositoryHarness

pytestmark = pytest.mark.slow

CI = f"{WORKFLOWS_DIR}/ci.yml"
LONG = "x" * 300


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncGenerator[RepositoryHarness]:
    harness = RepositoryHarness(tmp_path)
    harness.registry.submitter.sources = ActionSources(url=f"file://{tmp_path}/hub", cache=tmp_path / "actions")
    async with harness.start():
        yield harness


@pytest.fixture
async def work(harness: RepositoryHarness) -> WorkTree:
    work = WorkTree.create(harness.tmp_path / "app")
    await harness.service.add(str(work.directory), "", "", None)
    return work


@pytest.fixture
def library(tmp_path: Path) -> WorkTree:
    library = WorkTree.create(tmp_path / "hub/them/lib")
    library.commit({CI: f"on: workflow_call\n{JOBS}"})
    return library


def build_caller(uses: str, on: str = "push") -> str:
    return f"on: {on}\njobs: {{call: {{uses: '{uses}'}}}}\n"


def list_errors(harness: RepositoryHarness) -> list[str]:
    jobs = (plan.plan.jobs[0] for plan in harness.list_plans())
    return ["".join(str(step.env.get("ERRORS", "")) for step in job.steps) for job in jobs]


@pytest.mark.parametrize("link", [".github", ".github/workflows", CI])
@pytest.mark.parametrize("target", ["tree/inside", "outside", "tree-sibling"])
def test_a_link_leads_to_no_workflow_outside_its_tree(tmp_path: Path, link: str, target: str) -> None:
    for file in (tmp_path / target / CI, tmp_path / "tree" / link):
        file.parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / target / CI).write_text("text")
    (tmp_path / "tree" / link).symlink_to(tmp_path / target / link)
    (tmp_path / "alias").symlink_to("tree")
    assert read_workflow_in_tree(tmp_path / "alias", CI) == ("text" if target == "tree/inside" else None)


async def test_a_called_workflow_cannot_be_a_link_to_the_machines_file(
    harness: RepositoryHarness, work: WorkTree, library: WorkTree
) -> None:
    (private := harness.tmp_path / "private").write_text("s3cr3t")
    (library.directory / WORKFLOWS_DIR / "link.yml").symlink_to(private)
    library.git("add", "--all")
    library.git("commit", "--message", "link")
    work.commit({CI: build_caller(f"them/lib/{WORKFLOWS_DIR}/link.yml@main")})
    await harness.poll()
    [error] = list_errors(harness)
    assert "link.yml" in error
    assert "s3cr3t" not in repr(harness.list_plans())


async def test_a_name_that_no_file_can_have_fails_only_its_workflow(
    harness: RepositoryHarness, work: WorkTree, library: WorkTree
) -> None:
    calls = (
        f"them/lib/{CI}@main",
        *(f"them/lib/{CI}@{ref}" for ref in (LONG, "..", "x/" * 100 + "x")),
        *(f"{repository}/{CI}@main" for repository in (f"{LONG}/lib", f"them/{LONG}")),
        f"them/lib/{WORKFLOWS_DIR}/{LONG}.yml@main",
    )
    on = "[push, workflow_dispatch]"  # the second event has them registered too
    work.commit({f"{WORKFLOWS_DIR}/{index}.yml": build_caller(uses, on) for index, uses in enumerate(calls)})
    await harness.poll()
    errors = list_errors(harness)
    assert len(errors) == len(calls)
    assert errors.count("") == 1
    assert "internal error" not in "".join(errors)


@pytest.mark.parametrize(
    "path",
    [
        pytest.param("d/" * 1100 + "file", id="deep", marks=pytest.mark.nightly),
        pytest.param(f"{'d' * 203}/" * 20 + "file", id="long"),
    ],
)
async def test_a_tree_that_cannot_be_packed_stops_no_poller(
    harness: RepositoryHarness, work: WorkTree, path: str
) -> None:
    work.commit({CI: f"on: [push, workflow_dispatch]\n{JOBS}"})
    work.git("update-index", "--add", "--cacheinfo", f"100644,{work.git('rev-parse', f'HEAD:{CI}')},{path}")
    work.git("commit", "--message", "add")
    await harness.poll()
    assert len(harness.list_plans()) == 1
    assert not list((harness.tmp_path / "commits").iterdir())


async def test_a_full_disk_fails_no_workflow(
    harness: RepositoryHarness, work: WorkTree, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    work.commit({CI: f"on: push\n{JOBS}"})
    with monkeypatch.context() as patch:
        patch.setattr(commit_workflows, "pack_commit", fail)
        await harness.poll()
    assert not harness.list_plans()
    await harness.poll()
    assert list_errors(harness) == [""]


async def test_an_error_in_the_parser_fails_only_its_workflow(
    harness: RepositoryHarness, work: WorkTree, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise RecursionError

    monkeypatch.setattr(commit_workflows, "parse_triggers", fail)
    work.commit({CI: f"name: breaks the parser\non: push\n{JOBS}"})
    await harness.poll()
    [error] = list_errors(harness)
    assert "internal error" in error


@pytest.mark.parametrize(("padding", "reads"), [(0, 1), (200_000, 0)])
async def test_a_fork_whose_workflows_are_slow_to_read_blocks_nothing_and_is_read_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, padding: int, reads: int
) -> None:
    forge, release, threads = FakeForge(), threading.Event(), list[threading.Thread]()
    forge.state.git_root = tmp_path / "git"
    repo = forge.state.push("acme/app", {"a": "1"})
    forge.state.push("bob/app", {"a": "1"})
    WorkTree(forge.state.git_root).git("clone", "--quiet", "acme/app.git", "work")
    fork = WorkTree(forge.state.git_root / "work")
    head = {"ref": "fix", "sha": fork.commit({CI: f"name: slow\non: push\n{JOBS}{' ' * padding}"}), "repo": "bob/app"}
    fork.git("push", "--quiet", "origin", "HEAD:refs/pull/1/head")
    scopes, move_on_after, limit_s = list[trio.CancelScope](), trio.move_on_after, 12345.0

    def record_scope(seconds: float, **options: bool) -> trio.CancelScope:
        scope = move_on_after(seconds, **options)
        scopes.extend([scope] if seconds == limit_s else [])
        return scope

    def parse_slowly(*_: object) -> tuple[()]:
        threads.append(threading.current_thread())
        if threads[-1] is not threading.main_thread():
            trio.from_thread.run_sync(scopes[-1].cancel)  # the time runs out
            release.wait()
        return ()

    with serve_forge(forge):
        harness = RepositoryHarness(tmp_path, forge.get_environment())
        async with harness.start():
            await harness.service.add(f"{forge.url}/acme/app", "", "", None)
            monkeypatch.setattr(commit_workflows, "parse_triggers", parse_slowly)
            monkeypatch.setattr(commit_workflows, "UNAPPROVED_S_MAX", limit_s)
            monkeypatch.setattr(trio, "move_on_after", record_scope)
            repo.pulls.append({"number": 1, "state": "open", "head": head, "base": {"ref": "main", "sha": repo.commit}})
            try:
                await harness.poll()
                await harness.poll()
            finally:
                release.set()
            assert [plan.plan.file for plan in harness.list_plans()] == ["fork-approval"]
    assert len(threads) == reads
