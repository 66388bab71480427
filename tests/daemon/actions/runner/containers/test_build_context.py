"""Tests the copy of a container action's directory from which its image is built."""

import errno
import os
from pathlib import Path

import pytest

from coterie.actions.runner.images import builds
from coterie.actions.runner.steps.step_use import JobStepFailed


def test_copies_the_files_that_it_may_not_link_up_to_a_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(os, "link", refuse)
    (action := tmp_path / "job/action").mkdir(parents=True)
    for name, text in {"Dockerfile": "FROM scratch", "run": "#!/bin/sh", "empty": ""}.items():
        (action / name).write_text(text)
    (action / "run").chmod(0o4755)
    builds.prepare_context(action / "Dockerfile", tmp_path / "job", copy := tmp_path / "copy")
    assert ((copy / "run").read_text(), (copy / "run").stat().st_mode & 0o7777) == ("#!/bin/sh", 0o755)
    monkeypatch.setattr(builds, "COPIED_BYTES_MAX", 15)
    with pytest.raises(JobStepFailed, match=r"cannot copy the action's .*exceed"):
        builds.prepare_context(action / "Dockerfile", tmp_path / "job", tmp_path / "second")


def test_a_link_that_becomes_a_directory_leads_no_file_out_of_the_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    action, outside, add_entry = tmp_path / "job/action", tmp_path / "outside", builds._add_entry
    (action / "kept").mkdir(parents=True)
    outside.mkdir()
    for name in ("Dockerfile", "kept/file"):
        (action / name).write_text("FROM scratch")
    (action / "swapped").symlink_to(outside)

    def add_and_swap(dir_fd: int, name: str, dest: Path, bytes_max: int) -> int:
        size = add_entry(dir_fd, name, dest, bytes_max)
        if name == "swapped":  # as a step's background process can
            (action / name).unlink()
            (action / name).mkdir()
            (action / name / "planted").touch()
        return size

    monkeypatch.setattr(builds, "_add_entry", add_and_swap)
    builds.prepare_context(action / "Dockerfile", tmp_path / "job", copy := tmp_path / "copy")
    assert not list(outside.iterdir())
    assert (copy / "kept/file").exists()
