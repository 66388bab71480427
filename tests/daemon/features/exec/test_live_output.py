"""The standard output of a running command is read safely, and shown once."""

import os
from pathlib import Path

import pytest

from coterie.features.exec.invocation import TRIES_DIR
from coterie.features.exec.live.job_files import Piece, read_piece
from coterie.features.exec.receive.shown_output import ShownOutput
from coterie.formats.saved_output import DIRECTORY, PIPE
from coterie.sandbox.workspace import Workspace


@pytest.mark.parametrize(
    ("previews", "accepted", "printed", "announcements"),
    [
        ([], "abc", "abc", 0),
        (["ab"], "abcd", "abcd", 0),
        (["abc", "a", "abcd"], "abcd", "abcd", 0),
        (["abc"], "abxy", "abc" + "abxy", 1),
        (["abc"], "ab", "abc" + "ab", 1),
        (["abc", "ax"], "axc", "abc" + "axc", 1),
        (["abc", "x"], "abc", "abc" + "x" + "abc", 2),
        (["abc"], "", "abc", 1),
    ],
)
@pytest.mark.parametrize("step", [1, 3])
def test_only_what_differs_is_printed_again(capfd, previews, accepted, printed, announcements, step: int) -> None:
    shown = ShownOutput()

    def write(text: str) -> None:
        for start in range(0, len(text), step):
            shown.write(text[start : start + step].encode())

    for preview in previews:
        shown.begin_version()
        write(preview)
    with shown.open_final_version():
        write(accepted)
    captured = capfd.readouterr()
    assert captured.out == printed
    assert captured.err.count("standard output above") == announcements


@pytest.fixture
def workspace(tmp_path) -> Workspace:
    workspace = Workspace(tmp_path / "job")
    workspace.temp.mkdir(parents=True)
    return workspace


def fill(directory: Path, files: dict[str, str]) -> None:
    directory.mkdir()
    for name, text in files.items():
        (directory / name).write_text(text)


def test_the_newest_try_is_read(workspace) -> None:
    fill(workspace.temp / TRIES_DIR, {"9": "old", "10": "new", "9" * 20: "other", "x": "other"})
    assert read_piece(workspace, 1) == Piece(10, b"ew")


def test_segments_are_read_only_after_the_restore(workspace) -> None:
    fill(workspace.temp / DIRECTORY, {"stdout-000000000": "ab", "stdout-000000001": "", "stdout-000000002": "cd"})
    assert read_piece(workspace, 0) == Piece()
    os.mkfifo(workspace.temp / DIRECTORY / PIPE)
    assert [read_piece(workspace, offset).data for offset in range(5)] == [b"ab", b"b", b"cd", b"d", b""]


@pytest.mark.parametrize("replaced", ["directory", "file", "pipe"])
def test_a_link_or_a_pipe_is_not_read(workspace, tmp_path, replaced: str) -> None:
    fill(tmp_path / "private", {"1": "secret"})
    tries = workspace.temp / TRIES_DIR
    if replaced == "directory":
        tries.symlink_to(tmp_path / "private")
    elif replaced == "file":
        tries.mkdir()
        (tries / "1").symlink_to(tmp_path / "private" / "1")
    else:
        tries.mkdir()
        os.mkfifo(tries / "1")
    assert read_piece(workspace, 0).data == b""
