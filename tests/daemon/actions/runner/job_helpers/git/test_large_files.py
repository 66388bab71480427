"""Tests that `lfs: true` gives a job the Git LFS files of the submitted work tree, or else those of the remote."""

from pathlib import Path

import pytest

from support.checkout_harness import CheckoutHarness, run_git

pytestmark = pytest.mark.needs_tool("git-lfs")


def commit_large_files(repository: Path, *names: str) -> None:
    run_git(repository, "lfs", "install", "--local")
    run_git(repository, "lfs", "track", "*.bin")
    for name in names:
        (repository / name).parent.mkdir(exist_ok=True)
        (repository / name).write_text("old")
    run_git(repository, "add", ".")
    run_git(repository, "commit", "-qm", "large")


@pytest.mark.parametrize("for_other_peers", [False, True])
async def test_content_and_status_are_those_of_the_work_tree(tmp_path: Path, for_other_peers: bool) -> None:
    harness = CheckoutHarness(tmp_path)
    harness.for_other_peers = for_other_peers
    module = harness.root / "lib"
    run_git(harness.root, "init", "-q", "lib")
    commit_large_files(module, "same.bin", "changed.bin")
    run_git(harness.root, "submodule", "add", "-q", "./lib", "lib")
    commit_large_files(harness.root, "same.bin", "changed.bin", "deleted.bin")
    (harness.root / "deleted.bin").unlink()
    for path in (harness.root / "changed.bin", harness.root / "new.bin", module / "changed.bin"):
        path.write_text("newer")
    await harness.assert_succeeds(
        """
- uses: actions/checkout@v5
  with: {lfs: true, submodules: true}
- run: |
    set -x
    test $(cat same.bin lib/same.bin) = oldold
    test $(cat changed.bin new.bin lib/changed.bin) = newernewernewer
    test "$(git status --porcelain | xargs)" = "M changed.bin D deleted.bin M lib ?? new.bin"
    test "$(git -C lib status --porcelain)" = " M changed.bin"
"""
    )


async def test_a_sparse_checkout_of_a_clean_tree_is_clean(tmp_path: Path) -> None:
    harness = CheckoutHarness(tmp_path)
    commit_large_files(harness.root, "in/a.bin", "out/b.bin")
    await harness.assert_succeeds(
        "- uses: actions/checkout@v5\n  with: {lfs: true, sparse-checkout: in}\n"
        '- run: test $(cat in/a.bin) = old && test ! -e out && test -z "$(git status --porcelain)"'
    )


async def test_a_sparse_checkout_downloads_only_its_own_files(tmp_path: Path) -> None:
    harness = CheckoutHarness(tmp_path)
    commit_large_files(harness.root, "in/a.bin", "in/[a], b.bin", "out/b.bin")
    run_git(harness.root, "push", "-q", "origin", "HEAD:refs/heads/large")
    run_git(harness.root, "reset", "-q", "--hard", "HEAD~")
    await harness.assert_succeeds(
        "- uses: actions/checkout@v5\n  with: {ref: large, lfs: true, sparse-checkout: in}\n"
        '- run: test "$(cat in/*)" = oldold && test ! -e out && test -z "$(git status --porcelain)"'
    )


async def test_the_error_explains_an_origin_that_the_job_cannot_see(tmp_path: Path) -> None:
    harness = CheckoutHarness(tmp_path)
    commit_large_files(harness.root, "a.bin")
    (harness.root / "a.bin").write_text(run_git(harness.root, "show", "HEAD:a.bin") + "\n")
    harness.remote.rename(tmp_path / "moved")
    result = await harness.run("- uses: actions/checkout@v5\n  with: {lfs: true}")
    assert f"cannot download Git LFS files: the job cannot see origin ({harness.remote})" in result.reason
