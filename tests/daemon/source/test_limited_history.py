"""How much history a submitted work tree has, and what a checkout gets from it without its remote."""

import os
from pathlib import Path
from unittest.mock import Mock, patch

import pytest

from coterie.actions.runner.job_helpers.git import checkout
from coterie.client.request import upload_tree
from coterie.source.extraction import read_history
from coterie.source.tree import pack_for_run
from daemon.forge.repositories.test_commit_files import INPUTS, make_workflow
from support.git_repository import WorkTree


@pytest.fixture
def work(tmp_path: Path) -> WorkTree:
    """A clone with the commits 0 to 7, all pushed to a remote that is now unreachable. Commit 2 has a tag."""
    work = WorkTree.create(tmp_path / "app")
    for number in range(8):
        work.commit({"a": str(number)}, str(number))
    work.git("tag", "--annotate", "--message", "old", "old", "HEAD~5")
    work.git("tag", "blob", "HEAD:a")
    work.git("remote", "add", "origin", str(tmp_path / "unreachable"))
    work.git("update-ref", "refs/remotes/origin/main", "HEAD")
    return work


def check_out(work: WorkTree, inputs: str, **options: object) -> WorkTree:
    archive, job = work.directory.with_name("source.tar"), WorkTree(work.directory.with_name("job"))
    pack_for_run(work.directory, archive, [make_workflow(inputs)], False)
    with patch.dict(os.environ), patch.object(checkout, "_fetch", side_effect=AssertionError("it needs the remote")):
        checkout.run(str(job.directory), str(archive), "", {**INPUTS, "fetched": False, **options})
    job.git("fsck")
    return job


def list_packed(job: WorkTree) -> str:
    objects = job.git("cat-file", "--batch-all-objects", "--batch-check").splitlines()
    commits = [line.split()[0] for line in objects if " commit " in line]
    return "".join(sorted(job.git("show", "--no-patch", "--format=%s", *commits).split()))


@pytest.mark.slow
@pytest.mark.parametrize(("depth", "tags", "commits"), [(2, False, "67"), (1, True, "27"), (2, True, "1267")])
def test_only_the_commits_that_a_checkout_fetches_are_packed(
    work: WorkTree, depth: int, tags: bool, commits: str
) -> None:
    job = check_out(work, f"fetch-depth: {depth}, fetch-tags: {tags}", depth=depth, tags=tags)
    assert "".join(sorted(job.git("log", "--all", "--format=%s").split())) == commits == list_packed(job)
    assert job.git("tag").split() == (["blob", "old"] if tags else [])


@pytest.mark.slow
def test_unpushed_commits_and_submodules_have_their_history(work: WorkTree, tmp_path: Path) -> None:
    library = WorkTree.create(tmp_path / "library")
    for name in "xyz":
        library.commit({"a": name}, name)
    work.git("-c", "protocol.file.allow=always", "submodule", "--quiet", "add", str(library.directory), "lib")
    for number in "89":
        work.commit({"a": number}, number)
    job = check_out(work, "fetch-depth: 2, submodules: true", depth=2, submodules="true")
    assert job.git("log", "--format=%s").split() == ["9", "8", "7"]
    assert job.git("-C", "lib", "log", "--format=%s").split() == ["z", "y"]


@pytest.mark.parametrize(
    ("inputs", "is_long_lived", "is_limited"),
    [("", False, True), ("", True, False), (", ref: old", False, False)],
)
def test_a_submission_has_all_history_if_a_machine_may_need_it(
    work: WorkTree, inputs: str, is_long_lived: bool, is_limited: bool
) -> None:
    client = Mock(upload=lambda tar: read_history(tar).shallow)
    workflow = make_workflow(f"""fetch-depth: "${{{{ github.event_name == 'push' && 2 }}}}"{inputs}""")
    shallow = upload_tree(client, work.directory, workflow=workflow, event="push", is_long_lived=is_long_lived)
    assert shallow == ((work.git("rev-parse", "HEAD^"),) if is_limited else ())
