"""Tests that a container engine that does not answer in time is not reported as broken."""

import os
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.jobs.runner_settings import RunnerSettings
from coterie.app.app import _find_engine
from coterie.features.prediction.doctor import check_container_engine
from coterie.settings.settings import Settings
from support.cli_runner import run_command
from support.predictions import Predict, run

SLOW = "podman did not answer within 0.2 s"


@pytest.fixture(autouse=True)
def _slow_podman(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (program := tmp_path / "podman").write_text("#!/bin/sh\nexec tail -f /dev/null\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setenv("COTERIE_CONTAINER_ENGINE", "podman")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr("coterie.actions.runner.containers.engine.PROBE_S_MAX", 0.2)


def test_a_step_that_calls_docker(predict: Predict) -> None:
    assert predict(run("docker run app"), job_engine_remedy="", podman_version=()) == [f"{SLOW}?"]


@pytest.mark.slow
def test_a_job_with_a_container(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (file := tmp_path / "ci.yml").write_text("on: push\njobs: {a: {runs-on: linux, container: b, steps: [run: ls]}}")
    document = run_command(capsys, "workflow", "run", str(file), "--dry-run", "--json").json()
    assert SLOW in document["jobs"][0]["why"]
    assert SLOW in document["obstacles"][0]["problem"]
    assert "repair" not in str(document)


def test_doctor() -> None:
    check = check_container_engine(Settings(container_engine="podman"))
    assert SLOW in check.value
    assert "less busy" in check.fix


async def test_the_daemon_warns_and_a_later_job_probes_again(tmp_path: Path) -> None:
    jobs = JobRunner(tmp_path / "work", RunnerSettings(containers="podman"))
    with capture_logs() as logs:
        assert await _find_engine(jobs) is None
    assert [entry["event"] for entry in logs] == ["the container engine did not answer in time"]
    (tmp_path / "podman").write_text("""#!/bin/sh\necho '{"ServerVersion": "1"}'\n""")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("coterie.actions.runner.containers.engine.PROBE_S_MAX", 60)
        assert (await jobs.engines.find()).version == "1"
