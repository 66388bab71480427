"""Three daemons lend runners to GitHub's queue, while machines die: each job gets exactly one."""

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
def double(monkeypatch: pytest.MonkeyPatch) -> Generator[FakeScaleSet]:
    """A GitHub for all daemons of a test, which soon gives up listeners and runners that fell silent."""
    with serve_fake_scale_set(poll_s=0.5, session_s=1.5, job_s=10.0) as it:
        monkeypatch.setenv("GITHUB_API_URL", it.url)
        monkeypatch.setenv("GH_TOKEN", "secret-token")
        yield it


def listener(three: list[DaemonProcess], double: FakeScaleSet) -> DaemonProcess:
    """The daemon whose session it is."""
    double.wait_until(lambda: double.session is not None and double.capacity > 0, 60.0)
    return next(each for each in three if double.session and each.data_dir.name == double.session["ownerName"])


def test_every_job_gets_one_runner_though_the_listener_dies(tmp_path: Path, double: FakeScaleSet) -> None:
    program = install_fake_runner(tmp_path / "program", job_s=0.3)
    three = ThreeDaemonCluster(tmp_path, github={"runners": ["acme"], "runner_dir": str(program)})
    try:
        first = listener(three.daemons, double)
        double.queue_jobs(6)
        double.wait_until(lambda: sum(job.state == "completed" for job in double.jobs.values()) >= 2)
        first.stop(signal.SIGKILL)
        double.queue_jobs(4)
        double.wait_until(double.are_all_jobs_completed, 90.0)
        assert len(double.listeners) >= 2
        assert [len(job.runners) for job in double.jobs.values()] == [1] * 10
    finally:
        three.kill()
