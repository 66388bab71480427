"""Tests two daemons against a real Gitea: secret rotation, failover, the pull request comment and run links."""

import socket
from pathlib import Path

import httpx
import pytest

from coterie.app.init_and_join import init_coterie, join
from coterie.client.calls.client import Document
from support.gitea import ORGANIZATION, serve_gitea
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = [pytest.mark.daemons, pytest.mark.needs_tool("gitea")]

WAIT_S_MAX = 180.0
REPOSITORY = f"{ORGANIZATION}/app"
SETTINGS = {
    "public_network": False,
    "local_discovery": False,
    "port_mapping": False,
    "pull_request_comments": "always",
    "repository_interval_s": 1,
}
CI = """
on: {push: {branches: [main]}, pull_request: null}
jobs:
  test:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - run: 'echo "the key $KEY has ${#KEY} characters"; test ! -e broken'
        env: {KEY: "${{ secrets.KEY }}"}
"""


def find_free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return f"127.0.0.1:{server.getsockname()[1]}"


def run_command(daemon: DaemonProcess, *arguments: str | Path) -> str:
    result = daemon.run_command(*arguments)
    assert result.code == 0, result.stderr
    return result.stdout + result.stderr


def read_commit_log(daemon: DaemonProcess, commit: str) -> str:
    """Wait for the run of a commit to finish, and return its log."""

    def find_runs() -> list[Document]:
        return [run for run in daemon.client.runs(100)["runs"] if commit in str(run["occasion"])]

    run = until(find_runs, bool, WAIT_S_MAX)[0]["run"]
    daemon.wait_until_finished(run, WAIT_S_MAX)
    return run_command(daemon, "workflow", "logs", run)


@pytest.mark.usefixtures("short_leases")
def test_a_rotated_secret_survives_a_failover_and_failures_reach_the_pull_request(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    address, key_file = find_free_address(), tmp_path / "key"
    shop = DaemonProcess(tmp_path / "shop", settings=SETTINGS)
    links = {"url": f"http://{address}", "address": address}
    anna = DaemonProcess(tmp_path / "anna", settings={**SETTINGS, "run_links": links})
    init_coterie(shop.data_dir, "shop")
    with serve_gitea() as gitea, kill_on_exit(shop, anna):
        monkeypatch.setenv("GITEA_TOKEN", gitea.get_environment()["GITEA_TOKEN"])
        work, url = gitea.create_repository("app", tmp_path / "app"), f"{gitea.url}/{REPOSITORY}"

        def push(files: dict[str, str]) -> str:
            commit = work.commit(files, "Change")
            work.git("push", "--quiet", "origin", "HEAD")
            return commit

        def list_comments() -> list[str]:
            return [comment["body"] for comment in gitea.request("GET", f"/repos/{REPOSITORY}/issues/1/comments")]

        push({"README.md": "app"})
        shop.start().wait_until_ready()
        run_command(shop, "repository", "add", url)
        key_file.write_text("hunter2")
        assert "shared" in run_command(shop, "secret", "set", "KEY", "--repository", url, "--file", key_file)
        assert "has 7 characters" in read_commit_log(shop, push({".github/workflows/ci.yml": CI}))

        token = shop.client.invite({"roles": ["submit", "work"], "uses": 1, "valid_s": 600.0})["token"]
        key_file.write_text("correct horse")
        run_command(shop, "secret", "set", "KEY", "--repository", url, "--file", key_file)
        join(anna.data_dir, token, "anna", (), 2)
        anna.start().wait_until_ready()
        until(lambda: (tmp_path / "shop.log").read_text(), lambda log: "re-encrypted" in log, WAIT_S_MAX)
        run_command(anna, "repository", "add", url)
        until(lambda: anna.client.status()["digest"] == shop.client.status()["digest"], bool, WAIT_S_MAX)
        shop.kill()
        assert "the key *** has 13 characters" in read_commit_log(anna, push({"a": "1"}))

        work.git("checkout", "--quiet", "-b", "side")
        commit = push({"broken": ""})
        gitea.open_pull_request(REPOSITORY, "side")
        (comment,) = until(list_comments, bool, WAIT_S_MAX)
        assert (commit[:12] in comment, "the key *** has 13 characters" in comment) == (True, True)
        link = gitea.request("GET", f"/repos/{REPOSITORY}/commits/{commit}/status")["statuses"][0]["target_url"]
        anna.stop()
        anna.start().wait_until_ready()
        run = link.split("/")[-2]
        page = "".join(
            httpx.get(f"{link}/v1/{path}", trust_env=False).text
            for path in (f"runs/{run}", f"workflows/{run}/logs/test")
        )
        assert (commit[:12] in page, "the key *** has 13 characters" in page) == (True, True)
        run_command(anna, "workflow", "link", run, "--revoke")
        assert httpx.get(link, trust_env=False).status_code == 404

        work.git("rm", "--quiet", "broken")
        push({"a": "2"})
        assert len(until(list_comments, lambda comments: "No job failed" in comments[0], WAIT_S_MAX)) == 1
