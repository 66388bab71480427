"""A team with a real Gitea and a token that is typed once keeps deploying while laptops sleep and a server fails."""

import html
import os
import re
import signal
from functools import partial
from pathlib import Path

import httpx
import pytest

from coterie.app.init_and_join import init_coterie, join
from support.gitea import ADMIN, ORGANIZATION, PASSWORD, GiteaServer, serve_gitea
from support.real_daemon import DaemonProcess, kill_on_exit, until
from testnet.test_notifications import FakeWebhook, hook  # noqa: F401
from testnet.test_sign_in import HOST, SETTINGS, find_free_port, run_command, serve_failover_proxy

pytestmark = [pytest.mark.nightly, pytest.mark.daemons, pytest.mark.needs_tool("gitea")]

WAIT_S_MAX = 240.0
SERVERS, LAPTOPS, REPOSITORY = ("office", "spare", "third"), ("anna", "ben"), f"{ORGANIZATION}/shop"
CI = """
on: push
jobs:
  test: {runs-on: ubuntu-latest, steps: [{uses: actions/checkout@v4}, {run: test -e version}]}
  deploy:
    needs: test
    runs-on: ubuntu-latest
    environment: production
    steps: [{run: 'echo "$GITHUB_SHA" >> DEPLOYED'}]
"""


def submit_form(browser: httpx.Client, page: httpx.Response, action: str, **values: str) -> httpx.Response:
    hidden = re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', page.text)
    return browser.post(page.url.join(action), data={name: html.unescape(text) for name, text in hidden} | values)


def approve_as_person(gitea: GiteaServer, url: str, run: str) -> None:
    """Sign in through the proxy with a new session, and approve the deployment."""
    with httpx.Client(follow_redirects=True, trust_env=False, timeout=WAIT_S_MAX) as browser:
        page = submit_form(browser, browser.get(f"{url}/sign-in"), "/user/login", user_name="wanda", password=PASSWORD)
        if str(page.url).startswith(gitea.url):
            page = submit_form(browser, page, "/login/oauth/grant", granted="true")
        assert str(page.url) == f"{url}/"
        response = browser.post(f"{url}/v1/workflows/{run}/approval", json={}, headers={"origin": url})
        assert response.is_success, response.text


@pytest.mark.usefixtures("short_leases")
def test_a_team_deploys_while_laptops_sleep_and_any_server_is_down(
    tmp_path: Path,
    hook: FakeWebhook,  # noqa: F811
) -> None:
    ports, deployed, commits = {name: find_free_port() for name in SERVERS}, tmp_path / "deployed", []
    common = {**SETTINGS, "isolation": "host", "container_engine": "none", "action_url": ""}
    own = {name: {"run_links": {"address": f"127.0.0.1:{port}"}} for name, port in ports.items()}
    machines = {name: DaemonProcess(tmp_path / name, settings=common | own.get(name, {})) for name in SERVERS + LAPTOPS}
    office = machines["office"]
    with serve_gitea() as gitea, serve_failover_proxy(list(ports.values())) as url, kill_on_exit(*machines.values()):
        url, work = url.replace(HOST, "127.0.0.1"), gitea.create_repository("shop", tmp_path / "shop")
        gitea.create_user("wanda")
        gitea.request("PUT", f"/repos/{REPOSITORY}/collaborators/wanda", {"permission": "write"})
        application = {"name": "Coterie", "redirect_uris": [f"{url}/sign-in/callback"], "confidential_client": True}
        client = gitea.request("POST", "/user/applications/oauth2", application)

        def push(files: dict[str, str]) -> str:
            work.commit(files, "Change")
            work.git("push", "--quiet", "origin", "HEAD:refs/heads/main")
            return work.git("rev-parse", "HEAD").strip()

        def add(name: str, *options: str) -> None:
            join(machines[name].data_dir, run_command(office, "invite", *options).strip(), name, (), 2)
            machines[name].start().wait_until_ready()

        def list_requests(commit: str) -> list[str]:
            changes = (change for request in hook.requests for change in request["changes"])
            return [item["run"] for item in changes if (item["result"], item["commit"]) == ("approval", commit)]

        def deploy() -> None:
            commit = push(
                {"version": str(len(commits)), ".github/workflows/ci.yml": CI.replace("DEPLOYED", str(deployed))}
            )
            commits.append(commit)
            approve_as_person(gitea, url, until(lambda: list_requests(commit), bool, WAIT_S_MAX)[0])
            statuses = partial(gitea.get_statuses, REPOSITORY, commit)
            until(statuses, lambda states: list(states.values()) == ["success", "success"], WAIT_S_MAX)

        def wait_for_servers() -> None:
            def is_ready(name: str) -> bool:
                daemon = machines[name].client
                voters, [repository] = daemon.list_voters(), daemon.repositories()["repositories"] or [{}]
                reachable = sorted(voter["name"] for voter in voters["voters"] if voter["reachable"])
                states = [item["state"] for item in daemon.get("/v1/settings/shared")["settings"]]
                return (reachable, repository.get("pollers"), states) == (list(SERVERS), list(SERVERS), ["applied"] * 3)

            until(lambda: [is_ready(name) for name in SERVERS], all, WAIT_S_MAX)

        push({"README": ""})
        init_coterie(office.data_dir, "team")
        office.start().wait_until_ready()
        run_command(office, "peer", "role", "office", "server")
        run_command(office, "voters", "set", "office")
        run_command(office, "recovery", "new")
        request = {"location": f"{gitea.url}/{REPOSITORY}", "token": gitea.tokens[ADMIN], "shared": True}
        office.client.post("/v1/repositories/add", request, timeout_s=WAIT_S_MAX)
        run_command(
            office,
            "environment",
            "set",
            "production",
            "--repository",
            f"{gitea.host}/{REPOSITORY}",
            "--approver",
            "@wanda",
        )
        sign_in = (
            f"{{forge: '{gitea.url}', client_id: {client['client_id']}, client_secret: {client['client_secret']}}}"
        )
        for name, value in {"notify": hook.url, "run_links.url": url, "run_links.sign_in": sign_in}.items():
            run_command(office, "config", "set", "--shared", name, value)
        for name in LAPTOPS:
            add(name)
        until(office.client.status, lambda status: status["connected"] == len(LAPTOPS), WAIT_S_MAX)
        for name in LAPTOPS:
            os.kill(machines[name].pid, signal.SIGSTOP)
        deploy()

        for name in SERVERS[1:]:
            add(name, "--server")
        for name in SERVERS:
            wait_for_servers()
            machines[name].kill()
            deploy()
            machines[name].start().wait_until_ready()
        wait_for_servers()

        assert deployed.read_text().split() == commits
        assert [len(list_requests(commit)) for commit in commits] == [1] * len(commits)
        checks = office.client.get("/v1/checks")["checks"]
        assert [check for check in checks if check["name"] in ("single machine", "sharing")] == []
