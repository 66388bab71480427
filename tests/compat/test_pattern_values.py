"""Patterns of secrets with a real installation of 0.4.0, whose interpreter `OLD_RELEASE_PYTHON` names."""

import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.real_daemon import DaemonProcess, kill_on_exit, make_isolated_env, run_coterie, until
from testnet.test_servers import OFFLINE, OLD_PYTHON

pytestmark = [
    pytest.mark.daemons,
    pytest.mark.nightly,
    pytest.mark.skipif(OLD_PYTHON is None, reason="OLD_RELEASE_PYTHON is not set"),
]
WAIT_S_MAX = 300.0
CI = """
on: push
jobs:
  test:
    runs-on: %s
    environment: prod
    steps: [{run: 'test "${{ secrets.KEY }}/${{ vars.REGION }}" = "%s"'}]
"""


def test_an_older_release_neither_activates_nor_drops_a_patterns_values(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start(daemon: DaemonProcess, python: Path | None) -> None:
        daemon.python = python
        daemon.start().wait_until_ready()

    def run(*arguments: str | Path) -> str:
        result = office.run_command(*arguments)
        assert result.code == 0, result.stderr
        return result.stdout + result.stderr

    def run_old(*arguments: str | Path) -> None:
        env = {**make_isolated_env(tmp_path), "COTERIE_SOCKET": str(office.socket)}
        subprocess.run([OLD_PYTHON, "-m", "coterie.cli", *arguments], env=env, check=True, timeout=WAIT_S_MAX)

    def push(label: str, expected: str) -> str:
        def list_runs() -> set[str]:
            return {item["run"] for item in office.client.get("/v1/workflows")["runs"]}

        known = list_runs()
        github.state.push("acme/app", {".github/workflows/ci.yml": CI % (label, expected)})
        return until(lambda: list_runs() - known, bool, WAIT_S_MAX).pop()

    def succeeds(run_id: str) -> bool:
        return office.wait_until_finished(run_id, WAIT_S_MAX)["conclusion"] == "success"

    settings = {**OFFLINE, "github": {"interval_s": 5}}
    office = DaemonProcess(tmp_path / "office", settings=settings)
    laptop = DaemonProcess(tmp_path / "laptop", settings=settings, options=("--label", "laptop"))
    (value := tmp_path / "value").write_text("of-the-pattern")
    init_coterie(office.data_dir, "team")
    with ExitStack() as stack:
        github = stack.enter_context(serve_forge(FakeForge()))
        stack.enter_context(kill_on_exit(office, laptop))
        github.state.git_root = tmp_path / "git"
        github.state.push("acme/app", {"README": ""}, private=True)
        for name, text in github.get_environment().items():
            monkeypatch.setenv(name, text)
        host = github.url.removeprefix("http://")
        pattern, invalid = f"{host}/acme/*", f"{host}/*/app"

        start(office, OLD_PYTHON)
        run_old("secret", "set", "KEY", "--file", value, "-r", pattern)
        run_old("secret", "set", "TYPO", "--file", value, "-r", invalid)
        run_old("variable", "set", "REGION", "eu", "-r", pattern)
        run_old("environment", "set", "prod", "--branch", "side", "-r", pattern)
        office.stop()
        start(office, None)
        run("repository", "add", f"{github.url}/acme/app")
        assert succeeds(push("ubuntu-latest", "/"))
        checks = office.run_command("doctor", "--json").stdout
        for entry in (f"secret KEY of {pattern}, TYPO of {invalid}", "variable REGION", "environment prod"):
            assert f"no run uses the {entry}" in checks
        assert "warning" in run("secret", "set", "TYPO", "--file", value, "-r", invalid)

        run("secret", "share", "KEY", "-r", pattern)
        token = office.run_command("invite").stdout.strip()
        assert run_coterie("join", token, "--name", "laptop", "--data-dir", laptop.data_dir, home=tmp_path).code == 0
        start(laptop, OLD_PYTHON)
        until(
            lambda: {item["version"] for item in office.client.members()["members"]}, {"0.4", "0.6"}.__eq__, WAIT_S_MAX
        )
        office.run_command("secret", "set", "NEW", "--file", value, "-r", pattern).assert_error(
            2, "laptop would ignore"
        )
        assert "laptop would ignore" in office.run_command("doctor").stdout
        assert succeeds(push("ubuntu-latest", "of-the-pattern/"))
        waiting = push("laptop", "of-the-pattern/")
        until(lambda: run("explain", waiting), lambda text: "a release before 0.5.0" in text, WAIT_S_MAX)
        laptop.stop()
        start(laptop, None)
        assert succeeds(waiting)
