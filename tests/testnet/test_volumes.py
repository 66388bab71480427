"""Volumes in each sandbox of a real daemon."""

import json

import pytest

from coterie.actions.runner.jobs.volumes import Volume, check_volumes
from coterie.app.init_and_join import init_coterie
from coterie_protocols.errors import UserError
from support.job_images import build_system, write_docker_archive
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons

WAIT_S_MAX = 120.0
SANDBOXES = [pytest.param(level, marks=pytest.mark.needs_sandbox) for level in ("bwrap", "landlock")]
IMAGE = pytest.param("image", marks=[pytest.mark.needs_sandbox, pytest.mark.needs_tool("busybox")])


def submit(daemon, directory, labels: list[str], script: str) -> str:
    job = {"runs-on": ["self-hosted", *labels], "steps": [{"run": script}]}
    (directory / "job.yml").write_text(json.dumps({"on": "push", "jobs": {"job": job}}))
    return daemon.submit(directory / "job.yml")


@pytest.mark.parametrize("level", ["host", *SANDBOXES, IMAGE])
def test_only_listed_jobs_with_the_label_use_a_volume(tmp_path, level: str) -> None:
    shown = tmp_path / "shown"
    users = {"big-models": {"write": "one"}, "fixed": {"read": "one"}, "foreign": {"write": ["*/*", "two"]}}
    for name in users:
        (shown / name).mkdir(parents=True)
        (shown / name / "file").write_text("content")
    volumes = {name: {"path": str(shown / name), **lists} for name, lists in users.items()}
    init_coterie(tmp_path / "one", "volumes")
    settings = {
        "isolation": level.replace("image", "bwrap"),
        "volumes": volumes,
        "isolation_shows": [str(shown)],
        "job_disk": "1GiB",
    }
    daemon = DaemonProcess(tmp_path / "one", settings=settings)

    def run(labels: list[str], script: str) -> None:
        document = daemon.wait_until_finished(submit(daemon, tmp_path, labels, script), WAIT_S_MAX)
        assert document["status"] == "success", daemon.run_command("logs", document["run"]).stdout

    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        if level == "image":
            write_docker_archive(tmp_path / "image.tar", [build_system()])
            result = daemon.run_command("image", "set", "self-hosted", tmp_path / "image.tar")
            assert result.code == 0, result.stderr
            run(["volume-fixed"], "tool")
        run(["volume-big-models"], 'truncate -s 20G "$COTERIE_VOLUME_BIG_MODELS/model"')
        run(["volume-big-models"], f'test $(stat -c %s "$COTERIE_VOLUME_BIG_MODELS/model") = {20 * 1024**3}')
        assert (shown / "big-models" / "model").stat().st_blocks == 0
        if level != "host":
            run(["volume-fixed"], 'cd "$COTERIE_VOLUME_FIXED"; cat file; ! touch new')
            run(["volume-fixed"], f"! cat {shown}/big-models/file")
            run([], f"! cat {shown}/fixed/file")
        refused = submit(daemon, tmp_path, ["volume-foreign"], "true")
        daemon.wait_for_run(
            refused, lambda run: "does not list the machine one" in run["jobs"][0]["reason"], WAIT_S_MAX
        )
        if level == "host":
            (shown / "fixed").rename(shown / "gone")
            until(daemon.client.members, lambda view: "volume-fixed" not in view["members"][0]["labels"], WAIT_S_MAX)


@pytest.mark.parametrize("path", [".", "data", "data/blobs", "other/inner", "/"])
def test_a_volume_overlaps_with_nothing_private(tmp_path, path: str) -> None:
    volumes = [Volume("a", tmp_path / path, (), ()), Volume("b", tmp_path / "other", (), ())]
    with pytest.raises(UserError, match="overlaps"):
        check_volumes(volumes, tmp_path / "data", [])
