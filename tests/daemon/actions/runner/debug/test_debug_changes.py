"""Tests copying a user's changes into a paused job."""

from pathlib import Path

import pytest

from coterie.source.manifest import (
    DELETED,
    build_manifest,
    compare_manifests,
    decode_manifest_untrusted,
    encode_manifest,
)
from coterie_protocols.errors import BadMessage, UserError
from support.debug_harness import debug_workflow, run_script
from support.git_repository import WorkTree
from support.runner_harness import make_single_job_workflow


@pytest.mark.slow
async def test_retry_copies_only_what_the_user_changed(tmp_path: Path) -> None:
    steps = """
- {uses: actions/checkout@v4, with: {path: app}}
- run: cd app; echo generated >version; echo built >out
- run: exit 1
"""
    tree = WorkTree.create(tmp_path / "tree")
    tree.commit({"edited": "old", "gone/file": "", "reverted": "committed", "version": "", ".gitignore": "*.log"})
    uncommitted = {"reverted": "uncommitted", "tool": "#!/bin/sh\necho ran"}
    async with debug_workflow(tmp_path, make_single_job_workflow(steps), uncommitted) as harness:
        client = await harness.wait_for_pause()
        tree.git("rm", "-q", "gone/file")
        tree.git("checkout", "reverted")
        tree.commit({"edited": "new"})
        tree.write({"new dir/é": "added", "debug.log": "", ".secrets": "A=1", "gone": "now-a-file"})
        (tree.directory / "tool").chmod(0o755)
        notes = await client.resume("retry", tree.directory)
        assert notes == ("Copied edited, gone, new dir/é, reverted, tool.", "Deleted gone/file.")
        client = await harness.wait_for_pause()
        script = "cd app; ./tool; cat version out edited reverted gone new*/*; ls debug.log .secrets 2>/dev/null"
        assert (await run_script(client, script))[1] == "ran\ngenerated\nbuilt\nnewcommittednow-a-fileadded"
        assert await client.resume("skip", tree.directory) == ("No files have changed.",)
    assert harness.statuses == {"it": "success"}


@pytest.mark.slow
async def test_changes_are_not_written_through_a_symlink(tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "old").write_text("precious")
    steps = f"- uses: actions/checkout@v4\n- run: rm -r dir link; ln -s {outside} dir; ln -s dir/old link; exit 1"
    files = {"dir/old": "", "link": "", **{f"many/{number}": "" for number in range(30)}}
    async with debug_workflow(tmp_path, make_single_job_workflow(steps), files) as harness:
        client = await harness.wait_for_pause()
        with pytest.raises(UserError, match="new files: 1, missing files: 33"):
            await client.resume("retry", outside)
        other_project = WorkTree.create(tmp_path / "other")
        other_project.write({**files, **{f"private/{number}": "" for number in range(40)}})
        with pytest.raises(UserError, match="does not look like the job's source tree"):
            await client.resume("retry", other_project.directory)
        (harness.tree / "dir/old").rename(harness.tree / "dir/new")
        (harness.tree / "link").write_text("replaced")
        with pytest.raises(UserError, match=r"cannot write dir/new: .* is a symbolic link"):
            await client.resume("retry", harness.tree)
        await run_script(client, "rm dir")
        await client.resume("skip", harness.tree)
    assert {path.name: path.read_text() for path in outside.iterdir()} == {"old": "precious"}


async def test_retry_applies_edits_of_the_remaining_steps(tmp_path: Path) -> None:
    workflow = make_single_job_workflow("- run: echo first\n- run: ech second\n- run: echo third")

    async def retry_with(text: str) -> str:
        (harness.tree / "ci.yml").write_text(text)
        return " ".join(await client.resume("retry", harness.tree))

    async with debug_workflow(tmp_path, workflow) as harness:
        client = await harness.wait_for_pause()
        with pytest.raises(UserError, match=r"ci\.yml:\d+"):
            await retry_with(workflow.replace("run: ech ", "rnu: echo "))
        assert "adding, removing or moving steps" in await retry_with(workflow + "\n      - run: echo fourth")
        client = await harness.wait_for_pause()
        assert "another secret" in await retry_with(workflow.replace("ech ", "echo ${{ secrets.TOKEN }} "))
        client = await harness.wait_for_pause()
        edited = workflow.replace("ech ", "echo ").replace("first", "1st").replace("third", "3rd")
        notes = await retry_with(f"env: {{A: b}}\n{edited}")
    assert "'Run echo 1st' has already started" in notes
    assert "outside this job's steps needs a new run" in notes
    assert [line for line in harness.log.lines if line in ("first", "1st", "second", "3rd")] == [
        "first",
        "second",
        "3rd",
    ]


def test_manifests_agree_with_and_without_git_and_skip_absent_submodules(tmp_path: Path) -> None:
    tree, module = WorkTree.create(tmp_path / "tree"), WorkTree.create(tmp_path / "tree/lib")
    tree.write({"a b": "1"})
    (tree.directory / "link").symlink_to("a b")
    module.commit({"c": "2"})
    without_commit = build_manifest(tree.directory)
    tree.git("add", "lib")
    tree.commit({"a b": "1"})
    manifest = build_manifest(tree.directory)
    assert decode_manifest_untrusted(encode_manifest(manifest)) == manifest == without_commit
    module.write({"c": "3"})
    assert compare_manifests(manifest, build_manifest(tree.directory)).keys() == {"lib/c"}
    tree.git("clone", "-q", ".", str(tmp_path / "clone"))
    assert compare_manifests(manifest, build_manifest(tmp_path / "clone")) == {"link": DELETED}
    with pytest.raises(BadMessage):
        decode_manifest_untrusted(encode_manifest(manifest)[:-3])
