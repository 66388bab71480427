"""A real Gitea server. Tests that use it need the marker `@pytest.mark.needs_tool("gitea")`."""

import os
import re
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import httpx

from support.git_repository import WorkTree
from support.real_daemon import until
from support.tools import require_tool

ADMIN = "ada"
ORGANIZATION = "acme"
PASSWORD = "only-for-tests"
NOBODY = 65534
START_S_MAX = 120.0
REQUEST_S_MAX = 60.0
GO_RUNTIME = {"GOGC": "400"}
"""Each push starts Gitea three times as a Git hook, and garbage collection is a third of its startup time."""
CONFIG = """\
WORK_PATH = {directory}
[server]
HTTP_ADDR = {address}
HTTP_PORT = {port}
ROOT_URL = http://{address}:{port}/
OFFLINE_MODE = true
DISABLE_SSH = true
LFS_START_SERVER = true
[database]
DB_TYPE = sqlite3
SQLITE_JOURNAL_MODE = WAL
[security]
INSTALL_LOCK = true
PASSWORD_HASH_ALGO = pbkdf2_v1
[oauth2]
; The default algorithm would generate an RSA key, which takes seconds.
JWT_SIGNING_ALGORITHM = HS256
[picture]
DISABLE_GRAVATAR = true
[cron]
ENABLED = false
[cron.update_checker]
ENABLED = false
[actions]
ENABLED = {has_actions}
[indexer]
ISSUE_INDEXER_TYPE = db
[queue.push_update]
TYPE = {push_queue}
[webhook]
ALLOWED_HOST_LIST = loopback
[log]
LEVEL = {log_level}
logger.access.MODE = console
logger.router.MODE =
"""


@dataclass(slots=True)
class GiteaServer:
    """A running server with the administrator ADMIN, who owns the organization ORGANIZATION."""

    url: str
    run: Callable[..., str]
    """Runs the `gitea` program with arguments, and returns its output."""
    tokens: dict[str, str] = field(default_factory=dict[str, str])
    """An API token with all scopes for each user."""
    pid: int = 0
    log: Path = Path()

    @property
    def host(self) -> str:
        """The host and port, as they appear in repository names and policies."""
        return self.url.removeprefix("http://")

    def get_environment(self) -> dict[str, str]:
        """Return the variables that give a daemon the administrator's token."""
        return {"GITEA_TOKEN": self.tokens[ADMIN]}

    def request(self, method: str, path: str, body: object = None, *, user: str = ADMIN) -> Any:
        """Call the API, assert that the call succeeds, and return the parsed response."""
        return self._send(method, path, json=body, headers={"Authorization": f"token {self.tokens[user]}"})

    def _send(self, method: str, path: str, **options: Any) -> Any:
        url = f"{self.url}/api/v1{path}"
        # The server has no TLS, and loading the CA certificates would take longer than the request.
        response = httpx.request(method, url, timeout=REQUEST_S_MAX, trust_env=False, verify=False, **options)
        assert response.is_success, f"{method} {path}: {response.status_code} {response.text}"
        return response.json() if response.content else None

    def create_user(self, name: str) -> None:
        user = {"username": name, "email": f"{name}@example.org", "password": PASSWORD, "must_change_password": False}
        self.request("POST", "/admin/users", user)
        self.tokens[name] = self.create_token(name, "all")

    def create_token(self, user: str, *scopes: str) -> str:
        token = {"name": " ".join(scopes), "scopes": scopes}
        return str(self._send("POST", f"/users/{user}/tokens", json=token, auth=(user, PASSWORD))["sha1"])

    def count_requests(self) -> int:
        """Return the number of requests so far, including those of Git. The server must have `logs_requests`."""
        return self.log.read_text().count(" HTTP/1.1")

    def create_bot(self, name: str) -> None:
        """The API cannot create an account of this type."""
        self.create_account(name, "--user-type", "bot")
        self.request("PATCH", f"/admin/users/{name}", {"login_name": name, "must_change_password": False})

    def create_account(self, name: str, *options: str) -> None:
        account = ["--username", name, "--email", f"{name}@example.org", *options]
        output = self.run("admin", "user", "create", *account, "--access-token", "--access-token-scopes", "all")
        self.tokens[name] = re.findall(r"\b[0-9a-f]{40}\b", output)[-1]

    def create_repository(self, name: str, directory: Path, *, private: bool = True) -> WorkTree:
        """Create an empty repository in the organization, and a work tree from which ADMIN can push to it."""
        self.request("POST", f"/orgs/{ORGANIZATION}/repos", {"name": name, "private": private})
        work = WorkTree.create(directory)
        work.git("remote", "add", "origin", self.get_push_url(f"{ORGANIZATION}/{name}"))
        return work

    def fork(self, full_name: str, user: str, directory: Path) -> WorkTree:
        """Fork a repository that `user` can read, and clone the fork."""
        fork = self.request("POST", f"/repos/{full_name}/forks", {}, user=user)
        WorkTree(directory.parent).git("clone", "--quiet", self.get_push_url(fork["full_name"], user), str(directory))
        return WorkTree(directory)

    def get_push_url(self, full_name: str, user: str = ADMIN) -> str:
        """Return a clone URL that contains the user's token."""
        return f"http://{user}:{self.tokens[user]}@{self.host}/{full_name}.git"

    def open_pull_request(self, full_name: str, head: str, *, base: str = "main", user: str = ADMIN) -> int:
        """Open a pull request and return its number. For a fork, `head` is USER:BRANCH."""
        pull_request = {"title": f"Merge {head}", "head": head, "base": base}
        number: int = self.request("POST", f"/repos/{full_name}/pulls", pull_request, user=user)["number"]
        return number

    def get_statuses(self, full_name: str, commit: str) -> dict[str, str]:
        """Return the latest state of each status context of a commit."""
        combined = self.request("GET", f"/repos/{full_name}/commits/{commit}/status")
        return {status["context"]: status["status"] for status in combined["statuses"] or ()}


@contextmanager
def serve_gitea(
    address: str = "127.0.0.1", *, queues_pushes: bool = False, has_actions: bool = False, logs_requests: bool = False
) -> Generator[GiteaServer]:
    """Run an empty Gitea within the context. It takes a few seconds to start, so share it among a module's tests.

    Pass an `address` only inside a network namespace of the test. With `queues_pushes`, as in production, the API
    reflects a push only some time after `git push` has returned.
    """
    program, port = require_tool("gitea"), _find_free_port()
    # Gitea refuses to run as root, and no other user can enter pytest's temporary directories.
    directory = Path(tempfile.mkdtemp(prefix="gitea-"))
    try:
        push_queue = "level" if queues_pushes else "immediate"
        config = CONFIG.format(
            directory=directory,
            address=address,
            port=port,
            push_queue=push_queue,
            has_actions=has_actions,
            log_level="Info" if logs_requests else "Warn",
        )
        (directory / "app.ini").write_text(config)
        options: dict[str, Any] = {
            "cwd": directory,
            "env": {"HOME": str(directory), "PATH": os.environ["PATH"], **GO_RUNTIME},
        }
        if os.geteuid() == 0:
            options |= {"user": NOBODY, "group": NOBODY, "extra_groups": []}
            for path in (directory, directory / "app.ini"):
                os.chown(path, NOBODY, NOBODY)
        command = [program, "--config", str(directory / "app.ini"), "--work-path", str(directory)]
        server = GiteaServer(f"http://{address}:{port}", partial(_run, command, options))
        server.run("migrate")
        server.create_account(ADMIN, "--password", PASSWORD, "--admin", "--must-change-password=false")
        with (directory / "web.log").open("wb") as log:
            process = subprocess.Popen([*command, "web"], stdout=log, stderr=log, **options)
        server.pid, server.log = process.pid, directory / "web.log"
        try:
            until(lambda: _is_listening(address, port) or process.poll() is not None, bool, START_S_MAX)
            assert process.poll() is None, (directory / "web.log").read_text()
            server.request("POST", "/orgs", {"username": ORGANIZATION})
            yield server
        finally:
            process.kill()
            process.wait()
    finally:
        shutil.rmtree(directory, ignore_errors=True)  # a Git process of the killed server may still be writing


def _run(command: list[str], options: dict[str, Any], *arguments: str) -> str:
    process = subprocess.run([*command, *arguments], capture_output=True, text=True, timeout=START_S_MAX, **options)
    assert process.returncode == 0, process.stdout + process.stderr
    return process.stdout


def _find_free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port: int = listener.getsockname()[1]
        return port


def _is_listening(address: str, port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex((address, port)) == 0
