"""A machine offers containers only while its engine works."""

import os

import pytest

from coterie.app.init_and_join import init_coterie
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons

WORKFLOW = "on: push\njobs: {a: {runs-on: linux, container: app, steps: [{run: ls}]}}\n"
WORKING_ENGINE = """#!/bin/sh\n[ "$1" != info ] || echo '{"ServerVersion": "1"}'\n"""


def test_the_label_is_withdrawn_after_a_failure_and_returns_with_the_engine(tmp_path) -> None:
    engine = tmp_path / "docker"
    engine.write_text(WORKING_ENGINE)
    engine.chmod(0o755)
    (tmp_path / "ci.yml").write_text(WORKFLOW)
    init_coterie(tmp_path / "data", "team")
    env = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "COTERIE_CONTAINER_ENGINE": "docker"}
    daemon = DaemonProcess(tmp_path / "data", env=env)
    with kill_on_exit(daemon):
        assert "containers" in daemon.start().wait_until_ready()["labels"]
        engine.write_text("#!/bin/sh\nexit 1\n")
        assert daemon.wait_until_finished(daemon.submit(tmp_path / "ci.yml"))["status"] == "failure"
        assert "containers" not in daemon.client.status()["labels"]
        engine.write_text(WORKING_ENGINE)
        until(daemon.client.status, lambda status: "containers" in status["labels"], 120)
