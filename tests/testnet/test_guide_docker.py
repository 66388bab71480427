"""Executes the main example of docs/guides/docker.md, with a base image from a local registry."""

from pathlib import Path

import pytest

from support import manual
from support.git_repository import WorkTree
from support.image_registry import serve_registry
from support.job_engine import NEEDS_JOB_ENGINE

pytestmark = NEEDS_JOB_ENGINE


def test_a_job_builds_an_image_and_reaches_its_container(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    page = (manual.DOCS / "guides/docker.md").read_text()
    assert "FROM busybox:1\n" in page
    monkeypatch.setattr(manual, "DOCS", tmp_path)
    with serve_registry(tmp_path / "registry") as registry, manual.open_reader(tmp_path, isolation="bwrap") as reader:
        (tmp_path / "docker.md").write_text(page.replace("busybox:1", registry.push("busybox")))
        laptop = reader.get_machine("laptop")
        laptop.directory /= "app"
        WorkTree.create(laptop.directory).commit({"README.md": ""})
        reader.follow("docker.md")
