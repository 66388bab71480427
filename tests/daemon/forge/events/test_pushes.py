from pathlib import Path

import pytest

from coterie.forge.events import pushes
from coterie.forge.events.merges import merge_pull_request
from coterie.forge.events.pushes import NULL_SHA, Push, Refs, iter_changed_refs, read_push, read_refs
from coterie.forge.repositories.directories import derive_repository_name, find_default_branch
from coterie.forge.repositories.git import GitReadError, GitRepository, open_repository
from coterie.forge.repositories.progress import Progress
from coterie.source.git import git_command
from support.git_repository import WorkTree


@pytest.fixture
def work(tmp_path: Path) -> WorkTree:
    work = WorkTree.create(tmp_path / "app")
    work.commit({"a": "1", "docs/a.md": "1"}, "first")
    return work


async def read_pushes(work: WorkTree, old: Refs) -> tuple[Refs, dict[str, Push]]:
    repository = await open_repository(work.directory)
    new = await read_refs(repository)
    return new, {ref: await read_push(repository, ref, old, new) for ref in iter_changed_refs(old, new) if ref in new}


async def get_refs(work: WorkTree) -> Refs:
    return await read_refs(await open_repository(work.directory))


async def test_a_branch_cannot_pose_as_the_merge_commit_of_a_pull_request(work: WorkTree) -> None:
    base = work.git("rev-parse", "HEAD").strip()
    head = work.commit({"a": "2"})
    false_merge = work.git("commit-tree", "-p", base, "-p", head, "-m", "merge", f"{base}^{{tree}}").strip()
    work.git("update-ref", "refs/heads/refs/pull/1/merge", false_merge)
    repository = await open_repository(work.directory)
    assert await merge_pull_request(repository, 1, base, head) not in (None, false_merge)
    work.git("update-ref", "refs/pull/1/merge", false_merge)
    assert await merge_pull_request(repository, 1, base, head) == false_merge


@pytest.mark.parametrize("time", ["0" * 140_000 + "1", "9" * 30, "never"], ids=["long", "large", "text"])
async def test_a_head_with_an_invalid_date_is_merged(work: WorkTree, tmp_path: Path, time: str) -> None:
    base, tree = work.git("rev-parse", "HEAD", "HEAD^{tree}").split()
    commit = tmp_path / "commit"
    commit.write_text(f"tree {tree}\nparent {base}\nauthor a <a@b> 1 +0000\ncommitter a <a@b> {time} +0000\n\nx\n")
    head = work.git("hash-object", "-t", "commit", "-w", "--literally", str(commit)).strip()
    assert await merge_pull_request(await open_repository(work.directory), 1, base, head)


@pytest.mark.parametrize("argument", ["x" * 3_000_000, "\0"], ids=["long", "nul"])
async def test_an_unexpected_error_in_a_sync_stops_no_poller(work: WorkTree, argument: str) -> None:
    repository, progress = await open_repository(work.directory), Progress()
    with progress.isolate():
        await repository.run_git("log", argument)
    assert len(progress.errors) == 1


async def test_a_push_lists_its_commits_and_changed_paths(work: WorkTree) -> None:
    old = await get_refs(work)
    work.commit({"a": "2", "b": "1"}, "second\n\nwith a body")
    after = work.commit({"b": "2", "ü x": "1"}, "third")
    _, pushes = await read_pushes(work, old)
    push = pushes["refs/heads/main"]
    assert push.changed == ("a", "b", "ü x")
    payload = push.payload
    assert (payload["before"], payload["after"]) == (old["refs/heads/main"], after)
    assert (payload["created"], payload["forced"], payload["deleted"]) == (False, False, False)
    commits = payload["commits"]
    assert isinstance(commits, list)
    messages = [commit["message"] for commit in commits if isinstance(commit, dict)]
    assert messages == ["second\n\nwith a body", "third"]
    assert payload["head_commit"] == commits[-1]


async def test_a_new_branch_is_compared_with_its_base(work: WorkTree) -> None:
    old = await get_refs(work)
    work.git("checkout", "--quiet", "-b", "topic")
    work.commit({"t1": "1"})
    work.commit({"t2": "1"})
    work.git("branch", "same", "main")
    _, pushes = await read_pushes(work, old)
    assert pushes["refs/heads/topic"].changed == ("t1", "t2")
    assert pushes["refs/heads/topic"].before == NULL_SHA
    assert pushes["refs/heads/same"].changed == ()  # Without a new commit, no file has changed.


async def test_the_first_branch_changes_every_file(work: WorkTree) -> None:
    _, pushes = await read_pushes(work, {})
    assert pushes["refs/heads/main"].changed == ("a", "docs/a.md")


async def test_a_rewritten_branch_is_marked_as_forced(work: WorkTree) -> None:
    work.commit({"b": "1"})
    old = await get_refs(work)
    work.git("commit", "--quiet", "--amend", "--message", "other words")
    _, pushes = await read_pushes(work, old)
    assert pushes["refs/heads/main"].payload["forced"] is True
    assert pushes["refs/heads/main"].changed == ()


async def test_deleted_and_unchanged_refs_are_not_pushes(work: WorkTree) -> None:
    work.git("branch", "old")
    old = await get_refs(work)
    work.git("branch", "-D", "old")
    assert (await read_pushes(work, old))[1] == {}


async def test_a_tag_resolves_to_its_commit_and_bulk_tags_are_ignored(work: WorkTree) -> None:
    old = await get_refs(work)
    work.git("tag", "--annotate", "--message", "one", "v1")
    new, pushes = await read_pushes(work, old)
    assert pushes["refs/tags/v1"].after == old["refs/heads/main"]
    for number in range(4):
        work.git("tag", f"old{number}")
    assert (await read_pushes(work, new))[1] == {}


async def test_derives_the_repository_name_and_default_branch(work: WorkTree, tmp_path: Path) -> None:
    repository = await open_repository(work.directory / "docs")
    assert await derive_repository_name(repository) == "app"
    work.git("checkout", "--quiet", "-b", "topic")
    assert await find_default_branch(repository) == "main"
    work.git("remote", "add", "origin", "git@example.org:acme/app.git")
    assert await derive_repository_name(repository) == "acme/app"
    work.git("clone", "--quiet", "--bare", ".", str(tmp_path / "hub.git"))
    bare = await open_repository(tmp_path / "hub.git")
    assert bare == GitRepository(tmp_path / "hub.git")
    assert await find_default_branch(bare) == "topic"


async def test_a_missing_repository_is_reported(tmp_path: Path) -> None:
    with pytest.raises(GitReadError, match="not a git repository"):
        await open_repository(tmp_path)
    with pytest.raises(GitReadError, match="No such file"):
        await open_repository(tmp_path / "nowhere")


async def test_too_many_refs_are_rejected(work: WorkTree, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pushes, "REFS_MAX", 2)
    work.git("tag", "v1")
    assert len(await get_refs(work)) == 2
    work.git("tag", "v2")
    with pytest.raises(GitReadError, match="more than 2 branches and tags"):
        await get_refs(work)


async def test_a_ref_with_an_overlong_name_is_skipped(work: WorkTree) -> None:
    head = work.git("rev-parse", "HEAD")
    long = "/".join(["x" * 200] * 25)
    packed = f"# pack-refs with: peeled fully-peeled sorted \n{head} refs/heads/{long}\n"
    (work.directory / ".git" / "packed-refs").write_text(packed)
    assert await get_refs(work) == {"refs/heads/main": head}


async def test_git_output_is_bounded(work: WorkTree, monkeypatch: pytest.MonkeyPatch) -> None:
    repository = await open_repository(work.directory)
    monkeypatch.setattr(git_command, "OUTPUT_BYTES_MAX", 10)
    with pytest.raises(GitReadError, match="git's output exceeds 10 bytes"):
        await read_refs(repository)
