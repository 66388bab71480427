"""Tests that three daemons provide exactly one self-hosted runner per job, even if a daemon is killed."""

import signal
from collections.abc import Generator
from pathlib import Path

import pytest

from support.fake_forge.runner_program import install_fake_runner
from support.fake_forge.scale_set import FakeScaleSet
from support.fake_forge.scale_set_server import serve_fake_scale_set
from support.real_daemon import DaemonProcess, ThreeDaemonCluster

pytestmark = pytest.mark.daemons


@pytest.fixture
def scale_set(monkeypatch: pytest.MonkeyPatch) -> Generator[FakeScaleSet]:
    """A fake GitHub shared by all daemons, with short timeouts for unresponsive listeners and runners."""
    with serve_fake_scale_set(poll_s=0.5, session_s=1.5, job_s=10.0) as fake:
        monkeypatch.setenv("GITHUB_API_URL", fake.url)
        monkeypatch.setenv("GH_TOKEN", "secret-token")
        yield fake


def wait_for_listener(daemons: list[DaemonProcess], scale_set: FakeScaleSet) -> DaemonProcess:
    """Return the daemon that holds the listener session."""
    scale_set.wait_until(lambda: scale_set.session is not None and scale_set.capacity > 0, 60.0)
    return next(
        daemon for daemon in daemons if scale_set.session and daemon.data_dir.name == scale_set.session["ownerName"]
    )


@pytest.mark.usefixtures("short_leases")
def test_each_job_gets_one_runner_when_the_listener_is_killed(tmp_path: Path, scale_set: FakeScaleSet) -> None:
    program = install_fake_runner(tmp_path / "program", job_s=0.3)
    cluster = ThreeDaemonCluster(tmp_path, github={"runners": ["acme"], "runner_dir": str(program)})
    try:
        first = wait_for_listener(cluster.daemons, scale_set)
        scale_set.queue_jobs(6)
        scale_set.wait_until(lambda: sum(job.state == "completed" for job in scale_set.jobs.values()) >= 2)
        first.stop(signal.SIGKILL)
        scale_set.queue_jobs(4)
        scale_set.wait_until(scale_set.are_all_jobs_completed, 90.0)
        assert len(scale_set.listeners) >= 2
        assert [len(job.runners) for job in scale_set.jobs.values()] == [1] * 10
    finally:
        cluster.kill()
