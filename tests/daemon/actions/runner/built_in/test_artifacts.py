"""Tests actions/upload-artifact and actions/download-artifact as steps of real jobs."""

import hashlib
import resource
import zipfile
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from coterie.actions.runner.built_in.helper_process import run_helper
from coterie.formats.artifact_file import compute_artifact_id
from coterie.node.peer.artifact_store import BlobArtifactStore
from coterie_protocols.clock.ops import Artifact
from support.runner_harness import RUN, RunnerHarness


@pytest.fixture
def harness(tmp_path: Path) -> RunnerHarness:
    return RunnerHarness(tmp_path)


async def run_successfully(harness: RunnerHarness, steps: str) -> None:
    result = await harness.run_steps(steps)
    assert result.status == "success", harness.log.text


def get_artifact(harness: RunnerHarness, name: str = "artifact") -> Artifact:
    [artifact] = [artifact for artifact in harness.store.list_artifacts() if artifact.name == name]
    return artifact


def list_archive_names(harness: RunnerHarness, name: str = "artifact") -> set[str]:
    with zipfile.ZipFile(harness.blobs.get_path(get_artifact(harness, name).blob)) as archive:
        return set(archive.namelist())


TREE = """
- run: |
    mkdir -p out/sub out/.hid other
    echo one >out/a.txt; echo two >out/sub/b.txt; echo h >out/.hid/x; echo h >out/.dot; echo o >other/c.log
    echo '#!/bin/sh' >out/tool; chmod 755 out/tool
"""


async def test_artifact_passes_between_jobs(harness: RunnerHarness) -> None:
    await run_successfully(
        harness,
        TREE
        + """
- uses: actions/upload-artifact@v4
  id: up
  with: {name: built, path: out}
- run: echo "id ${{ steps.up.outputs.artifact-id }} ${{ steps.up.outputs.artifact-digest }}"
""",
    )
    artifact = get_artifact(harness, "built")
    content = harness.blobs.get_path(artifact.blob).read_bytes()
    assert artifact.size_bytes == len(content)
    assert f"id {compute_artifact_id(artifact)} {hashlib.sha256(content).hexdigest()}" in harness.log.lines
    await run_successfully(
        harness,
        """
- uses: actions/download-artifact@v4
  id: down
  with: {name: built, path: got}
- run: |
    test "$(cat got/a.txt got/sub/b.txt)" = "$(printf 'one\\ntwo')"
    test "$(cd got && find . -type f | sort | tr '\\n' ' ')" = './a.txt ./sub/b.txt ./tool '
    test ! -x got/tool
    test '${{ steps.down.outputs.download-path }}' = "$PWD/got"
""",
    )


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("path: out/a.txt", {"a.txt"}),
        ("path: out/sub", {"b.txt"}),
        ("path: ./out/**/*.txt", {"a.txt", "sub/b.txt"}),
        ("path: |\n      out/sub\n      other/*.log", {"out/sub/b.txt", "other/c.log"}),
        ("path: |\n      out\n      !out/**/b.txt\n      !**/tool", {"a.txt"}),
        ("path: out\n    include-hidden-files: true", {"a.txt", "sub/b.txt", ".hid/x", ".dot", "tool"}),
        ("path: ${{ runner.temp }}/x*", {"x1"}),
        ("path: ~/kept", {"in-home"}),
        ("path: linked", {"b.txt"}),
    ],
)
async def test_path_input_selects_files(harness: RunnerHarness, options: str, expected: set[str]) -> None:
    await run_successfully(
        harness,
        TREE
        + f"""
- run: touch $RUNNER_TEMP/x1; mkdir ~/kept; touch ~/kept/in-home; ln -s out/sub linked
- uses: actions/upload-artifact@v4
  with:
    {options}
""",
    )
    assert list_archive_names(harness) == expected


@pytest.mark.parametrize(
    ("options", "status", "line"),
    [
        ("path: none", "success", "##[warning]No files were found with the provided path: none."),
        ("{path: none, if-no-files-found: ignore}", "success", "No files were found"),
        ("{path: none, if-no-files-found: error}", "failure", "##[error]No files were found"),
        ("{path: none, if-no-files-found: what}", "failure", "Unrecognized if-no-files-found input. Provided: what."),
        ("{path: out, name: a/b}", "failure", "The artifact name is not valid: 'a/b'"),
        ("{path: out, compression-level: 10}", "failure", "Invalid compression-level"),
        ("{path: out, overwrite: yes}", "failure", "Core Schema"),
        ("{path: ../x}", "failure", "Relative pathing"),
        ("{name: x}", "failure", "Input required and not supplied: path"),
        ("{path: 'bad'}", "failure", "The path for one of the files in artifact is not valid: 'a:b'"),
    ],
)
async def test_upload_with_invalid_input_or_no_files_stores_nothing(
    harness: RunnerHarness, options: str, status: str, line: str
) -> None:
    with_ = options if options.startswith("{") else f"{{{options}}}"
    steps = f"{TREE}- run: mkdir bad && touch bad/a:b\n- uses: actions/upload-artifact@v4\n  with: {with_}"
    result = await harness.run_steps(steps)
    assert result.status == status, harness.log.text
    assert line in harness.log.text
    assert harness.store.list_artifacts() == ()


@pytest.mark.parametrize(("ref", "is_old"), [("v3", True), ("v3-node20", True), ("a" * 40, True), ("v4", False)])
async def test_a_duplicate_name_explains_the_difference_from_v3(harness: RunnerHarness, ref: str, is_old: bool) -> None:
    upload = f"- {{uses: actions/upload-artifact@{ref}, with: {{path: out/a.txt}}}}\n"
    result = await harness.run_steps(TREE + upload * 2)
    assert result.status == "failure"
    assert ("v3" in result.reason and "merge-multiple" in result.reason) == is_old


@pytest.mark.slow
async def test_duplicate_name_requires_overwrite(harness: RunnerHarness) -> None:
    upload = "- uses: actions/upload-artifact@v4\n  with: {path: %s}"
    await run_successfully(harness, TREE + upload % "out/a.txt")
    assert (await harness.run_steps(TREE + upload % "out/a.txt")).status == "failure"
    assert "an artifact with this name already exists on the workflow run: 'artifact'" in harness.log.text
    await run_successfully(harness, TREE + upload % "out/**, overwrite: true")
    assert list_archive_names(harness) == {"a.txt", "sub/b.txt", "tool"}


async def test_uploads_a_single_file_without_an_archive(harness: RunnerHarness) -> None:
    await run_successfully(
        harness,
        TREE
        + """
- uses: actions/upload-artifact@v7
  id: up
  with: {path: out/a.txt, archive: false, name: ignored}
- run: test '${{ steps.up.outputs.artifact-digest }}' = "$(sha256sum out/a.txt | cut -d' ' -f1)"
- uses: actions/download-artifact@v8
  with: {name: a.txt, path: as-is, skip-decompress: true}
- run: cmp out/a.txt as-is/a.txt
""",
    )


UPLOAD_THREE = "".join(
    f"""
- run: mkdir -p {name} && echo {name} >{name}/file && echo {name} >{name}/{name}
- uses: actions/upload-artifact@v4
  with: {{name: {name}, path: {name}}}
"""
    for name in ("bin-a", "bin-b", "doc")
)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("", "./bin-a/bin-a ./bin-a/file ./bin-b/bin-b ./bin-b/file ./doc/doc ./doc/file"),
        (", pattern: bin-*", "./bin-a/bin-a ./bin-a/file ./bin-b/bin-b ./bin-b/file"),
        (", pattern: 'd{o,a}c'", "./doc/doc ./doc/file"),
        (", pattern: '!bin*'", "./doc/doc ./doc/file"),
        (", merge-multiple: true", "./bin-a ./bin-b ./doc ./file"),
        (", artifact-ids: '${{ steps.all.outputs.two }}'", "./bin-b/bin-b ./bin-b/file ./doc/doc ./doc/file"),
        (", name: doc, skip-decompress: true", "./doc.zip"),
        (", pattern: none", ""),
    ],
)
async def test_download_options_select_artifacts_and_destinations(
    harness: RunnerHarness, options: str, expected: str
) -> None:
    await run_successfully(harness, UPLOAD_THREE)
    two = ",".join(str(compute_artifact_id(artifact)) for artifact in harness.store.list_artifacts()[1:])
    await run_successfully(
        harness,
        f"""
- id: all
  run: echo 'two={two}' >>$GITHUB_OUTPUT
- uses: actions/download-artifact@v4
  with: {{path: got{options}}}
- run: mkdir -p got && cd got && echo "files $(find . -type f | sort | xargs)"
""",
    )
    assert f"files {expected}".strip() in [line.strip() for line in harness.log.lines]


@pytest.mark.parametrize(
    ("version", "path"),
    [
        ("v3", "doc/file"),
        ("v4.1.8", "doc/file"),
        ("fa0a91b85d4f404e444e00e005971372dc801d16", "doc/file"),  # 4.1.8 by its commit
        ("634f93cb2916e3fdff6788551b99b062d0335ce0", "file"),  # 5.0.0
        ("v5", "file"),
        ("v10", "file"),
        ("main", "file"),
    ],
)
async def test_single_artifact_gets_a_subdirectory_up_to_v4(harness: RunnerHarness, version: str, path: str) -> None:
    upload = "- run: echo a >file\n- uses: actions/upload-artifact@v4\n  with: {name: doc, path: file}\n"
    download = f"- uses: actions/download-artifact@{version}\n  with: {{path: all}}\n"
    await run_successfully(harness, f"{upload}{download}- run: test -f all/{path}")


@pytest.mark.slow
async def test_downloads_artifacts_of_another_run(harness: RunnerHarness) -> None:
    """This is typical of a workflow triggered by `workflow_run`."""
    await run_successfully(harness, UPLOAD_THREE)
    earlier = harness.store.list_artifacts()
    harness.store = BlobArtifactStore(harness.blobs, RUN, lambda run: earlier if run == "earlier" else ())
    download = "- uses: actions/download-artifact@v4\n  with: {name: doc, run-id: %s, github-token: x}\n- run: cat doc"
    await run_successfully(harness, download % "earlier")
    reason = (await harness.run_steps(download % "other")).reason
    assert "the run has no artifacts" in reason
    assert "`needs`" not in reason


@pytest.mark.slow
async def test_missing_artifact_error_lists_available_artifacts(harness: RunnerHarness) -> None:
    result = await harness.run_steps(UPLOAD_THREE + "- uses: actions/download-artifact@v4\n  with: {name: bin}")
    assert result.status == "failure"
    assert "Artifact not found for name: bin; the run has bin-a (ID: " in result.reason


@pytest.mark.slow
async def test_merges_artifacts(harness: RunnerHarness) -> None:
    await run_successfully(
        harness,
        UPLOAD_THREE
        + """
- uses: actions/upload-artifact/merge@v4
  with: {name: all, pattern: bin-*, separate-directories: true, delete-merged: true}
""",
    )
    assert list_archive_names(harness, "all") == {"bin-a/bin-a", "bin-a/file", "bin-b/bin-b", "bin-b/file"}
    assert {artifact.name for artifact in harness.store.list_artifacts()} == {"all", "doc"}


async def test_download_fails_if_the_blob_is_missing(harness: RunnerHarness) -> None:
    await run_successfully(harness, UPLOAD_THREE)
    harness.blobs.remove(get_artifact(harness, "doc").blob)
    result = await harness.run_steps("- uses: actions/download-artifact@v4\n  with: {name: doc}")
    assert result.status == "failure"
    assert "Unable to download the artifact 'doc'" in result.reason


async def test_daemon_does_not_follow_a_symlink_swapped_in_by_the_job(harness, tmp_path, monkeypatch) -> None:
    """A background process of the job can replace the archive after it is written, and before the daemon reads it."""
    secret = tmp_path / "secret"
    secret.write_text("the daemon's key")

    async def pack_and_swap(*arguments, out, **options):
        response = await run_helper(*arguments, out=out, **options)
        await trio.Path(out).unlink()
        await trio.Path(out).symlink_to(secret)
        return response

    monkeypatch.setattr("coterie.actions.runner.built_in.upload_artifact.run_helper", pack_and_swap)
    result = await harness.run_steps("- run: echo x >x\n- {uses: actions/upload-artifact@v4, with: {path: x}}\n")
    contents = [harness.blobs.get_path(artifact.blob).read_bytes() for artifact in harness.store.list_artifacts()]
    assert contents == []
    assert "Failed to upload the artifact: cannot read " in result.reason
    assert secret.read_text() == "the daemon's key"


@pytest.mark.slow
async def test_large_artifact_is_streamed(harness: RunnerHarness) -> None:
    before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    await run_successfully(
        harness,
        """
- run: head -c 90000000 /dev/zero >big
- uses: actions/upload-artifact@v4
  with: {path: big, compression-level: 0}
- uses: actions/download-artifact@v4
  with: {path: got}
- run: cmp big got/artifact/big
""",
    )
    assert resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before < 40_000  # KiB
    assert get_artifact(harness).size_bytes > 90_000_000


async def test_upload_skips_pipes_and_devices(harness: RunnerHarness) -> None:
    tree = "- run: mkdir out; echo x >out/x; mkfifo out/pipe; ln -s /dev/zero out/zero"
    await run_successfully(harness, tree + "\n- uses: actions/upload-artifact@v4\n  with: {path: out}")
    assert list_archive_names(harness) == {"x"}


async def test_rejects_names_and_keys_that_contain_a_secret(harness: RunnerHarness) -> None:
    result = await harness.run_steps("""
- run: echo '::add-mask::hunter2'; echo x >x
- uses: actions/cache/save@v4
  with: {key: key-hunter2, path: x}
- uses: actions/upload-artifact@v4
  with: {name: name-hunter2, path: x}
""")
    assert "the artifact name contains a secret" in result.reason
    assert "the cache key contains a secret" in harness.log.text
    assert not harness.store.added_artifacts
    assert not harness.store.added_caches


async def test_a_short_secret_that_occurs_in_a_hash_by_chance_does_not_block_names_or_keys(
    harness: RunnerHarness,
) -> None:
    result = await harness.run_steps("""
- run: echo '::add-mask::22'; echo '::add-mask::123'; echo x >x
- uses: actions/cache/save@v4
  with: {key: key-438433123681273, path: x}
- uses: actions/upload-artifact@v4
  with: {name: app-9f22c0e, path: x}
""")
    assert result.status == "success"
    assert [cache.key for cache in harness.store.added_caches] == ["key-438433123681273"]
    assert [artifact.name for artifact in harness.store.added_artifacts] == ["app-9f22c0e"]


async def test_failed_upload_leaves_no_temporary_file(harness: RunnerHarness) -> None:
    result = await harness.run_steps(
        """
- run: mkdir x && head -c 300000 /dev/urandom >x/a && touch 'x/b?'
- uses: actions/upload-artifact@v4
  with: {path: x}
- run: ls $(dirname $GITHUB_OUTPUT) | grep -c '^artifact-'
  if: always()
"""
    )
    assert result.status == "failure"
    assert harness.log.lines[-2] == "0"


@pytest.mark.parametrize(
    "step",
    [
        "- uses: actions/download-artifact@v4\n  with: {path: in}",
        "- uses: actions/download-artifact@v8\n  with: {path: in, name: ../outside, skip-decompress: true}",
        "- uses: actions/upload-artifact/merge@v4\n  with: {pattern: '../*', separate-directories: true}",
    ],
)
async def test_rejects_path_traversal_in_an_artifact_name_from_a_peer(harness: RunnerHarness, step: str) -> None:
    """An event from a peer can contain any name, so the name is validated before it is used as a path."""
    await run_successfully(harness, TREE + "- uses: actions/upload-artifact@v4\n  with: {name: built, path: out}")
    harness.store.add_artifact(replace(get_artifact(harness, "built"), name="../outside"))
    result = await harness.run_steps(step + "\n- if: always()\n  run: ls -R . ..")
    assert result.status == "failure"
    assert "The artifact name is not valid: '../outside'. It contains '/'" in harness.log.text
    assert not {"a.txt", "outside.zip"} & set(harness.log.lines)


@pytest.mark.parametrize("year", [1970, 2200])
async def test_a_date_outside_the_range_of_zip_is_accepted(harness: RunnerHarness, year: int) -> None:
    steps = f"- run: touch -d {year}-01-01 file\n- {{uses: actions/upload-artifact@v4, with: {{path: file}}}}"
    await run_successfully(harness, steps)
    assert list_archive_names(harness) == {"file"}
