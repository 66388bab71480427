"""Tests that `coterie run` uses the image of a label, or says why it does not."""

import os
from pathlib import Path

import pytest

from coterie.actions.runner.job_images.store import ImageIndex, JobImageStore
from coterie.app.init_and_join import init_coterie
from support.daemon_with_history import OFFLINE_SETTINGS
from support.job_images import build_system, write_docker_archive
from support.real_daemon import DaemonProcess, kill_on_exit, run_coterie

WORKFLOW = """
on: push
jobs:
  it: {runs-on: ubuntu-latest, steps: [{run: 'echo "found $(tool)"'}]}
  own: {runs-on: self-hosted, steps: [{run: 'true'}]}
"""


def run(directory: Path, *options: str) -> str:
    (directory / "ci.yml").write_text(WORKFLOW)
    result = run_coterie("run", directory / "ci.yml", *options, home=directory)
    assert result.code == 0, result.stdout + result.stderr
    return result.stdout + result.stderr


@pytest.fixture
def variables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """The environment of the commands, in addition to that of the tests."""
    variables = {"STATE_DIRECTORY": str(tmp_path / "state"), "COTERIE_SOCKET": str(tmp_path / "none")}
    env = {**os.environ, "HOME": str(tmp_path)}
    monkeypatch.setattr("support.real_daemon.make_isolated_env", lambda _: {**env, **variables})
    return variables


@pytest.mark.slow
def test_a_job_says_why_it_lacks_its_image(tmp_path: Path, variables: dict[str, str]) -> None:
    (tmp_path / "state").mkdir()
    JobImageStore(tmp_path / "state/job-images").publish(ImageIndex({"ubuntu-latest": "id"}, {"id": "it"}))
    variables["COTERIE_ISOLATION"] = "host"
    notice = "This job uses the machine's tools: ubuntu-latest has an image, but images need the isolation level"
    output = run(tmp_path)
    assert notice in output
    assert output.count("uses the machine's tools") == 1


@pytest.mark.daemons
@pytest.mark.needs_tool("busybox")
def test_the_image_of_another_daemon_is_unpacked_once(tmp_path: Path, variables: dict[str, str]) -> None:
    digest = write_docker_archive(tmp_path / "image.tar", [build_system()])
    init_coterie(tmp_path / "daemon", "images")
    with kill_on_exit((daemon := DaemonProcess(tmp_path / "daemon", settings=OFFLINE_SETTINGS)).start()):
        daemon.wait_until_ready()
        result = daemon.run_command("image", "set", "ubuntu-latest", tmp_path / "image.tar")
        assert "cannot check that jobs can start in the image: images need the isolation level" in result.stderr
        variables["COTERIE_SOCKET"] = str(daemon.socket)
        outputs = [run(tmp_path, "--job", "it") for _ in range(2)]
    assert all("found tool 1" in output and f"Image: {digest}" in output for output in outputs), outputs
    assert ["unpacking the image" in output for output in outputs] == [True, False]
