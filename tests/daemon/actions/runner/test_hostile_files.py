"""The daemon inspects some files and output of a job or a commit outside any sandbox."""

import itertools
import os
import struct
import tomllib
import zipfile
from pathlib import Path

import pytest

from coterie.actions.runner.built_in import download_artifact
from coterie.actions.runner.built_in.action import ActionFailed
from coterie.formats.artifact_file import SINGLE_FILE_COMMENT, find_single_file, unpack_artifact
from coterie.system.input_files import read_workflow_in_tree
from coterie_protocols.errors import UserError
from support.runner_harness import RunnerHarness


def create_deep_link(tree: Path, target: Path, depth: int) -> None:
    """Link `tree/link` to `target` through a link whose absolute path is longer than PATH_MAX at a depth of 20."""
    descriptor, names = os.open(tree, os.O_RDONLY), ["d" * 203] * depth
    for name in names:
        os.mkdir(name, dir_fd=descriptor)
        descriptor, parent = os.open(name, os.O_RDONLY, dir_fd=descriptor), descriptor
        os.close(parent)
    os.symlink(target, "l", dir_fd=descriptor)
    os.close(descriptor)
    (tree / "link").symlink_to("/".join([*names, "l"]))


@pytest.mark.parametrize("depth", [0, 1, 20])
def test_no_chain_of_links_leads_out_of_a_tree(tmp_path: Path, depth: int) -> None:
    for directory in (tree := tmp_path / "tree", outside := tmp_path / "outside"):
        directory.mkdir()
    (outside / "file").write_text("private")
    create_deep_link(tree, outside, depth)
    assert (tree / "link/file").read_text() == "private"
    assert read_workflow_in_tree(tree, "link/file") is None
    for name in ("link/file", "link/new/file"):
        with zipfile.ZipFile(archive := tmp_path / "artifact.zip", "w") as zip_file:
            zip_file.writestr(name, "changed")
        with pytest.raises(UserError, match="symlink"):
            unpack_artifact(archive, tree)
    assert [path.read_text() for path in outside.iterdir()] == ["private"]


def test_the_directory_of_a_forged_single_file_artifact_is_not_loaded(tmp_path: Path) -> None:
    entries = struct.pack("<4s42x", b"PK\1\2") * 10_000
    end = struct.pack("<4s4H2LH", b"PK\5\6", 0, 0, 1, 1, len(entries), 0, len(SINGLE_FILE_COMMENT))
    (archive := tmp_path / "artifact.zip").write_bytes(entries + end + SINGLE_FILE_COMMENT)
    with pytest.raises(zipfile.BadZipFile, match="too large"):
        find_single_file(archive)


@pytest.mark.parametrize(("names", "pattern"), [(["a"], "{1..50}"), (["a"] * 50, "b")])
def test_all_matches_of_an_artifact_pattern_share_one_time_limit(
    monkeypatch: pytest.MonkeyPatch, names: list[str], pattern: str
) -> None:
    clock = itertools.count(step=download_artifact.MATCH_S_MAX / 10)
    monkeypatch.setattr("time.thread_time", lambda: next(clock))
    with pytest.raises(ActionFailed, match="timed out"):
        download_artifact.select_names(names, pattern)


@pytest.mark.parametrize(
    ("action", "input_", "name"),
    [
        ("actions/setup-python@v5", "python-version-file", "pyproject.toml"),
        ("actions/setup-node@v4", "node-version-file", "mise.toml"),
        ("actions/setup-go@v5", "go-version-file", "mise.toml"),
        ("actions/setup-java@v4", "java-version-file", "mise.toml"),
        ("astral-sh/setup-uv@v6", "version-file", "mise.toml"),
    ],
)
async def test_a_large_version_file_is_parsed_inside_the_job(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, action: str, input_: str, name: str
) -> None:
    parsed = list[str]()
    monkeypatch.setattr(tomllib, "loads", lambda text: parsed.append(text) or {})
    steps = f"""
- run: printf '[tools]\\n#%05000d\\ninvalid\\n' 0 > {name}
- uses: {action}
  with: {{{input_}: {name}}}
"""
    result = await RunnerHarness(tmp_path).run_steps(steps)
    assert not parsed
    assert "cannot parse the version file" in result.reason
