"""The printed remedies and the guide's procedures work in a coterie with servers and a shared token."""

from contextlib import ExitStack
from itertools import chain

import httpx
import pytest

from support.gitea import ADMIN, ORGANIZATION, PASSWORD, serve_gitea
from support.hint_follower import Shell
from support.real_daemon import until
from support.server_team import WAIT_S_MAX, ServerTeam, run, run_in_shell

pytestmark = [pytest.mark.slow, pytest.mark.daemons, pytest.mark.needs_tool("gitea")]

DEPLOY = "on: push\njobs: {deploy: {runs-on: ubuntu-latest, environment: production, steps: [{run: echo deployed}]}}"


def list_problems(daemon) -> list[list[str]]:
    return [item["problems"] for item in daemon.client.repositories()["repositories"]]


def test_a_revoked_token_and_a_lost_founder(tmp_path) -> None:
    with serve_gitea() as gitea, ExitStack() as stack:
        team = ServerTeam(tmp_path, gitea, stack)
        office = team.admin
        gitea.create_repository("site", tmp_path / "site")
        token = gitea.create_token(ADMIN, "all")
        for name in ("shop", "site"):
            team.share(name, token)
        spare = team.add_server("spare")
        key = office.run_command("recovery", "new").stdout.strip()

        with httpx.Client(auth=(ADMIN, PASSWORD), trust_env=False) as http:
            url = f"{gitea.url}/api/v1/users/{ADMIN}/tokens"
            [revoked] = (item for item in http.get(url).json() if token.endswith(item["token_last_eight"]))
            http.delete(f"{url}/{revoked['id']}").raise_for_status()
        until(lambda: list_problems(office), lambda problems: min(map(len, problems)) >= 2, WAIT_S_MAX)
        # A machine that was still fetching reports Git's error until its next poll.
        until(
            lambda: [*chain(*list_problems(office))], lambda texts: all(": 401" in text for text in texts), WAIT_S_MAX
        )
        listing = run(office, "repository", "list")
        assert listing.text.count(": 401") == 1, listing.text
        checks = office.run_command("doctor").stdout
        assert checks.count(": 401") == 1, checks
        (tmp_path / "token").write_text(gitea.tokens[ADMIN])
        remedy = listing.find("coterie repository add").replace("FILE", str(tmp_path / "token"))
        assert ": 401" not in run_in_shell(office, remedy)
        until(lambda: list_problems(spare), lambda problems: problems == [[], []], WAIT_S_MAX)

        run(office, "config", "set", "--shared", "webhook_secret", "a shared secret of some length")
        assert "keep the shared webhook_secret" in run_in_shell(
            office, "coterie config set webhook_secret a-local-secret-of-some-length"
        )
        secret = ("secret", "set", "KEY", "--file", tmp_path / "token", "--repository", team.repository)
        run(office, *secret)
        assert "the shared value stays" in run(office, *secret, "--local").text

        office.stop()
        guide = until(lambda: run(spare, "recovery", "status"), lambda output: "KEY" in output.text, WAIT_S_MAX)
        shell = Shell(tmp_path / "shell")
        stack.callback(shell.run, "coterie down")
        shell.follow(guide.get_procedure("With a recovery KEY and no other machine"), KEY=key)
        assert {"admin", "server"} <= set(spare.client.status()["roles"])
        team.admin = spare
        team.wait_for_run(team.push({".github/workflows/ci.yml": DEPLOY}))


def test_a_rollback_while_the_forge_is_down_and_a_retirement(tmp_path) -> None:
    def approve(run_id: str) -> None:
        office.wait_for_run(run_id, lambda document: any(job["approvers"] for job in document["jobs"]), WAIT_S_MAX)
        run(office, "approve", run_id)
        assert office.wait_until_finished(run_id, WAIT_S_MAX)["status"] == "success"

    with ExitStack() as stack:
        with serve_gitea() as gitea:
            team = ServerTeam(tmp_path, gitea, stack)
            office = team.admin
            team.share()
            gitea.create_user("wanda")
            gitea.request("PUT", f"/repos/{ORGANIZATION}/shop/collaborators/wanda", {"permission": "write"})
            rules = ("environment", "set", "production", "--repository", team.repository, "--branch", "main")
            run(office, *rules, "--approver", "office", "--prevent-self-review")
            good = team.wait_for_run(team.push({".github/workflows/ci.yml": DEPLOY}))
            approve(good)
            approve(team.wait_for_run(team.push({"version": "2"})))
            run(office, *rules, "--approver", "@wanda", "--prevent-self-review")
            spare = team.add_server("spare")

        run(office, *rules, "--approver", "office")
        until(lambda: run(spare, "environment", "list").text, lambda text: "office" in text, WAIT_S_MAX)
        rollback = spare.run_command("rerun", good, "--job", "deploy").stdout.strip()
        approve(rollback)
        deployments = office.client.get("/v1/deployments", repository=team.repository)
        assert deployments["environments"][0]["current"]["run"] == rollback

        office.run_command("peer", "role", "spare", "--remove", "work").assert_error(2, "server includes work")
        demotion = run(office, "peer", "role", "spare", "submit", "work")
        assert "it has lost server, vouch" in demotion.text
        run_in_shell(office, demotion.find("coterie peer role"))
        assert "roles submit, vouch, work" in run(office, "peer", "role", "spare", "--remove", "server").text

        (tmp_path / "model").write_text("weights")
        cid = spare.run_command("blob", "put", tmp_path / "model").stdout.strip()
        run(office, "peer", "remove", "spare", "--hand-over", "--yes")
        spare.stop()
        assert office.run_command("blob", "get", cid).stdout == "weights"
        assert "uploaded blobs" in run(office, "disk").text
