"""Real servers with a repository on a real Gitea, a shared token and a shared notification target."""

import json
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from coterie.app.init_and_join import init_coterie, join
from support.daemon_with_history import OFFLINE_SETTINGS
from support.gitea import ADMIN, ORGANIZATION, GiteaServer
from support.hint_follower import Output
from support.real_daemon import DaemonProcess, kill_on_exit, make_isolated_env, until

WAIT_S_MAX = 240.0
SETTINGS = {**OFFLINE_SETTINGS, "container_engine": "none", "action_url": "", "repository_interval_s": 1}


def run(daemon: DaemonProcess, *arguments: str | Path) -> Output:
    result = daemon.run_command(*arguments)
    assert result.code == 0, result.stdout + result.stderr
    return Output(0, result.stdout + result.stderr)


def run_in_shell(daemon: DaemonProcess, line: str) -> str:
    env = {**make_isolated_env(daemon.data_dir.parent), "COTERIE_SOCKET": str(daemon.socket)}
    env["COTERIE_CONFIG"] = f"{daemon.data_dir}.yaml"
    line = line.replace("coterie", f"{sys.executable} -m coterie.cli", 1)
    result = subprocess.run(["sh", "-c", line], env=env, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout + result.stderr


class ServerTeam:
    def __init__(self, directory: Path, gitea: GiteaServer, stack: ExitStack, **settings: object) -> None:
        self.directory = directory
        self.gitea = gitea
        self.repository = f"{gitea.host}/{ORGANIZATION}/shop"
        self._stack = stack
        self._settings = SETTINGS | settings
        self._work = gitea.create_repository("shop", directory / "shop")
        self.push({"README": ""})
        init_coterie(directory / "office", "team")
        self.admin = self._start("office")
        run(self.admin, "peer", "role", "office", "--add", "server")
        run(self.admin, "voters", "set", "office")

    def share(self, name: str = "shop", token: str = "") -> None:
        location = f"{self.gitea.url}/{ORGANIZATION}/{name}"
        request = {"location": location, "token": token or self.gitea.tokens[ADMIN], "shared": True}
        self.admin.client.post("/v1/repositories/add", request, timeout_s=WAIT_S_MAX)

    def add_server(self, name: str) -> DaemonProcess:
        token = json.loads(run(self.admin, "invite", "--server", "--json").text)["token"]
        join(self.directory / name, token, name, (), 2)
        server = self._start(name)
        until(server.client.status, lambda status: "server" in status["roles"], WAIT_S_MAX)
        return server

    def _start(self, name: str) -> DaemonProcess:
        daemon = DaemonProcess(self.directory / name, settings=self._settings)
        self._stack.enter_context(kill_on_exit(daemon))
        daemon.start().wait_until_ready()
        return daemon

    def push(self, files: dict[str, str]) -> str:
        self._work.commit(files, "Change")
        self._work.git("push", "--quiet", "origin", "HEAD:refs/heads/main")
        return self._work.git("rev-parse", "HEAD").strip()

    def list_runs(self, commit: str) -> list[str]:
        return [row["run"] for row in self.admin.client.get("/v1/runs", commit=commit)["rows"]]

    def wait_for_run(self, commit: str) -> str:
        return until(lambda: self.list_runs(commit), bool, WAIT_S_MAX)[0]

    def wait_for_voters(self, *names: str) -> None:
        def list_voters() -> set[str]:
            return {voter["name"] for voter in self.admin.client.list_voters()["voters"] if voter["reachable"]}

        until(list_voters, lambda voters: voters == set(names), WAIT_S_MAX)
