import os
from pathlib import Path
from unittest.mock import patch

import pytest

from coterie.actions.runner.job_helpers.git import checkout
from coterie.forge.events.pushes import read_push, read_refs
from coterie.forge.repositories.commit_files import UTF8_BYTES_MAX, pack_commit, read_workflow_files
from coterie.forge.repositories.git import open_repository
from coterie.source.extraction import read_history, unpack_source
from coterie_protocols.workflow.blobs.registration import TEXT_CHARS_MAX
from support.git_repository import WorkTree

INPUTS = {
    **dict.fromkeys(("ref", "submodules", "filter", "ssh_user", "ssh_hosts"), ""),
    **dict.fromkeys(("tags", "lfs", "cone", "safe", "ssh_strict"), False),
    **dict.fromkeys(("clean", "persist", "own", "fetched"), True),
    "sparse": [],
}


async def test_packs_only_the_committed_files(tmp_path: Path) -> None:
    work = WorkTree.create(tmp_path / "app")
    work.write({"run.sh": "#!/bin/sh\n", "link": "", ".gitattributes": "hidden export-ignore\n", "hidden": "1"})
    (work.directory / "run.sh").chmod(0o755)
    (work.directory / "link").unlink()
    (work.directory / "link").symlink_to("run.sh")
    work.commit({"a": "committed"}, "all")
    work.git("add", "--all")
    work.git("commit", "--quiet", "--amend", "--message", "all")
    commit = work.git("rev-parse", "HEAD")
    work.write({"a": "dirty", "untracked": "1"})
    repository = await open_repository(work.directory)
    await pack_commit(repository, commit, "refs/heads/main", tmp_path / "source.tar")
    unpack_source(tmp_path / "source.tar", tmp_path / "out")
    out = tmp_path / "out"
    assert sorted(os.listdir(out)) == [".gitattributes", "a", "hidden", "link", "run.sh"]
    assert (out / "a").read_text() == "committed"
    assert os.access(out / "run.sh", os.X_OK)
    assert os.readlink(out / "link") == "run.sh"
    assert work.git("status", "--porcelain") == "M a\n?? untracked"  # The user's index is unchanged.
    assert sorted(os.listdir(tmp_path)) == ["app", "out", "source.tar"]


async def test_reads_workflows_from_the_workflows_directory(tmp_path: Path) -> None:
    work = WorkTree.create(tmp_path / "app")
    directory = ".github/workflows"
    commit = work.commit(
        {f"{directory}/a.yml": "a", f"{directory}/b.yaml": "b", f"{directory}/notes.md": "c", "x.yml": "d"}
    )
    repository = await open_repository(work.directory)
    assert await read_workflow_files(repository, commit) == {f"{directory}/a.yml": "a", f"{directory}/b.yaml": "b"}


async def test_a_workflow_symlink_to_a_pipe_does_not_block(tmp_path: Path) -> None:
    work = WorkTree.create(tmp_path / "app")
    os.mkfifo(tmp_path / "pipe")
    directory = work.directory / ".github/workflows"
    directory.mkdir(parents=True)
    (directory / "z.yml").symlink_to(tmp_path / "pipe")
    work.git("add", "--all")
    commit = work.commit({"a": "1"})
    repository = await open_repository(work.directory)
    assert await read_workflow_files(repository, commit) == {".github/workflows/z.yml": str(tmp_path / "pipe")}
    await pack_commit(repository, commit, "refs/heads/main", tmp_path / "source.tar")
    unpack_source(tmp_path / "source.tar", tmp_path / "out")
    assert (tmp_path / "out" / "a").read_text() == "1"


async def test_an_oversized_workflow_is_skipped(tmp_path: Path) -> None:
    work = WorkTree.create(tmp_path / "app")
    long = "#" * (TEXT_CHARS_MAX * UTF8_BYTES_MAX + 1)
    commit = work.commit({".github/workflows/a.yml": "a", ".github/workflows/long.yml": long})
    repository = await open_repository(work.directory)
    assert await read_workflow_files(repository, commit) == {".github/workflows/a.yml": "a"}


async def test_programs_from_the_git_config_are_never_run(tmp_path: Path) -> None:
    work = WorkTree.create(tmp_path / "app")
    old = work.commit({".gitattributes": "*.txt filter=evil diff=evil\n*.crlf text eol=crlf\n", "a.txt": "plain\n"})
    commit = work.commit({"a.txt": "as committed\n", "b.crlf": "line\n"})
    trap = tmp_path / "trap"
    trap.write_text(f"#!/bin/sh\ntouch {tmp_path}/sprung\necho changed\n")
    trap.chmod(0o755)
    programs = ("filter.evil.smudge", "filter.evil.process", "diff.evil.textconv", "diff.external", "gpg.program")
    for name in (*programs, "core.fsmonitor", "core.sshCommand", "core.pager", "core.alternateRefsCommand"):
        work.git("config", name, str(trap))
    work.git("config", "log.showSignature", "true")
    repository = await open_repository(work.directory)
    push = await read_push(repository, "refs/heads/main", {"refs/heads/main": old}, await read_refs(repository))
    await pack_commit(repository, commit, "refs/heads/main", tmp_path / "source.tar")
    unpack_source(tmp_path / "source.tar", tmp_path / "out")
    assert push.changed == ("a.txt", "b.crlf")
    assert (tmp_path / "out" / "a.txt").read_text() == "as committed\n"
    # Line endings are converted, as in a normal checkout.
    assert (tmp_path / "out" / "b.crlf").read_bytes() == b"line\r\n"
    assert not (tmp_path / "sprung").exists()


@pytest.mark.parametrize("kind", ["sha1", "sha256"])
async def test_a_linked_worktree_has_the_history_of_its_repository(tmp_path: Path, kind: str) -> None:
    work = WorkTree.create(tmp_path / "app")
    (work.directory / ".git").rename(tmp_path / "unused")
    work.git("init", "--quiet", "--initial-branch=main", f"--object-format={kind}")
    work.commit({"a": "1"})
    work.git("remote", "add", "origin", "../hub.git")
    work.git("worktree", "add", "--quiet", "-b", "topic", str(tmp_path / "beside"))
    worktree = await open_repository(tmp_path / "beside")
    commit = await worktree.query_line("rev-parse", "HEAD")
    assert commit == work.git("rev-parse", "topic")
    await pack_commit(worktree, commit, "refs/heads/topic", tmp_path / "source.tar")
    unpack_source(tmp_path / "source.tar", tmp_path / "out")
    assert (tmp_path / "out" / "a").read_text() == "1"
    origin = read_history(tmp_path / "source.tar").origin
    assert origin == str((worktree.git_dir / "../hub.git").resolve())


async def test_the_first_existing_workflows_directory_is_used(tmp_path: Path) -> None:
    work = WorkTree.create(tmp_path / "app")
    commit = work.commit({".github/workflows/a.yml": "a", ".gitea/workflows/b.yml": "b"})
    repository = await open_repository(work.directory)
    assert await read_workflow_files(repository, commit) == {".github/workflows/a.yml": "a"}
    directories = (".forgejo/workflows", ".gitea/workflows", ".github/workflows")
    assert await read_workflow_files(repository, commit, directories) == {".gitea/workflows/b.yml": "b"}


async def test_subdirectories_of_the_workflow_directory_are_ignored(tmp_path: Path) -> None:
    work = WorkTree.create(tmp_path / "nested")
    commit = work.commit({f".github/workflows/{name}": "on: push" for name in ("ci.yml", "scripts/a.sh", "b.yml/c")})
    assert list(await read_workflow_files(await open_repository(work.directory), commit)) == [
        ".github/workflows/ci.yml"
    ]


@pytest.mark.slow
@pytest.mark.parametrize("other_depth", [0, 1])
@pytest.mark.parametrize("is_published", [False, True])
async def test_a_step_can_deepen_the_merge_commit_of_a_pull_request(
    tmp_path: Path, is_published: bool, other_depth: int
) -> None:
    forge, mirror, job = WorkTree.create(tmp_path / "forge"), WorkTree(tmp_path / "mirror"), WorkTree(tmp_path / "job")
    steps = f"[{{uses: actions/checkout@v5, with: {{fetch-depth: {other_depth}}}}}, run: git fetch --unshallow]"
    workflow = f"on: pull_request\njobs: {{a: {{runs-on: linux, steps: {steps}}}}}"
    forge.commit({".github/workflows/ci.yml": workflow})
    fork_point, base, ref = forge.commit({"a": "1"}), forge.commit({"a": "2"}), "refs/pull/1/merge"
    head = forge.git("commit-tree", "-p", fork_point, "-m", "proposal", "HEAD^{tree}")
    forge.git("update-ref", "refs/pull/1/head", head)
    forge.git("clone", "--quiet", "--mirror", f"file://{forge.directory}", str(mirror.directory))
    merge = mirror.git("commit-tree", "-p", base, "-p", head, "-m", "merge", "HEAD^{tree}")
    if is_published:
        mirror.git("update-ref", ref, merge)
        forge.git("fetch", "--quiet", str(mirror.directory), f"{ref}:{ref}")
    await pack_commit(await open_repository(mirror.directory), merge, ref, archive := tmp_path / "source.tar", workflow)
    packed = archive.read_bytes()
    for options in ({}, {"deepens": True}):
        archive.write_bytes(packed)
        with patch.dict(os.environ):
            result = checkout.run(str(job.directory), str(archive), "", {**INPUTS, **options, "depth": 1})
        has_parents = job.git("rev-list", "--count", "HEAD") != "1"
        assert has_parents == (bool(options) and not is_published)
        assert fork_point not in job.git("rev-list", "HEAD")
        assert result["has_extra_history"] == has_parents
    job.git("fetch", "--unshallow")
    assert job.git("rev-list", "--count", "HEAD") == "5"


def make_workflow(inputs: str) -> str:
    return f"on: push\njobs: {{a: {{runs-on: linux, steps: [{{uses: actions/checkout@v5, with: {{{inputs}}}}}]}}}}"


@pytest.mark.slow
async def test_history_is_packed_as_deep_as_asked_and_a_checkout_fetches_more(tmp_path: Path) -> None:
    forge, job, archive = WorkTree.create(tmp_path / "forge"), WorkTree(tmp_path / "job"), tmp_path / "source.tar"
    commits = [forge.commit({"a": str(number)}) for number in range(6)][::-1]
    forge.git("tag", "old", commits[5])
    repository, workflow = await open_repository(forge.directory), make_workflow("fetch-depth: 3")
    await pack_commit(repository, commits[0], "refs/heads/main", archive, workflow, jobs_can_fetch=True)
    assert read_history(archive).shallow == (commits[2],)
    packed = archive.read_bytes()

    def check_out(origin: Path, **options: object) -> list[str]:
        archive.write_bytes(packed)
        with patch.dict(os.environ):
            checkout.run(str(job.directory), str(archive), "", {**INPUTS, "origin": f"file://{origin}", **options})
        return job.git("rev-list", "HEAD").split()

    assert check_out(tmp_path / "unreachable", depth=3) == commits[:3]
    assert check_out(tmp_path / "unreachable", depth=2, ref=commits[1]) == commits[1:3]
    assert check_out(forge.directory, depth=4) == commits[:4]
    assert check_out(forge.directory, depth=3, ref=commits[1]) == commits[1:4]
    assert check_out(forge.directory, depth=1, ref=commits[4]) == commits[4:5]
    assert check_out(forge.directory, depth=0) == commits
    assert job.git("tag") == "old"


@pytest.mark.parametrize(
    ("inputs", "jobs_can_fetch", "boundary"),
    [("ref: x", True, 1), ("ref: x", False, None), ("fetch-depth: 2", False, None)],
)
async def test_all_history_is_packed_if_jobs_cannot_fetch(
    tmp_path: Path, inputs: str, jobs_can_fetch: bool, boundary: int | None
) -> None:
    work, archive = WorkTree.create(tmp_path / "app"), tmp_path / "source.tar"
    commits = [work.commit({"a": str(number)}) for number in range(3)]
    repository = await open_repository(work.directory)
    await pack_commit(repository, commits[2], "refs/heads/main", archive, make_workflow(inputs), (), jobs_can_fetch)
    assert read_history(archive).shallow == (() if boundary is None else (commits[boundary],))


async def test_an_archive_serves_other_events_only_if_they_ask_for_the_same(tmp_path: Path) -> None:
    work, archive = WorkTree.create(tmp_path / "app"), tmp_path / "source.tar"
    commits = [work.commit({"a": str(number)}) for number in range(3)]
    varying = make_workflow("""fetch-depth: "${{ github.event_name == 'push' && 2 || '0' }}\"""")
    fixed, repository = make_workflow("fetch-depth: 2"), await open_repository(work.directory)
    served = await pack_commit(repository, commits[2], "refs/heads/main", archive, varying, [fixed], True, "push")
    assert read_history(archive).shallow == (commits[1],)
    assert set(served) == {(varying, "push"), (fixed, "push"), (fixed, "")}
