"""What runs for a closed pull request, for which a real Gitea reports the current tip of its branch."""

from functools import partial
from pathlib import Path

import httpx
import pytest
import trio

from support.gitea import ADMIN, serve_gitea
from support.real_daemon import until
from support.repository_harness import RepositoryHarness
from testnet.test_gitea import WAIT_S_MAX, WORKFLOWS, push

pytestmark = pytest.mark.needs_tool("gitea")

CLOSED = "on: {pull_request: {types: [closed]}}\njobs: {a: {runs-on: nowhere, steps: [{run: make}]}}"


async def test_only_merged_code_runs_without_approval(tmp_path: Path) -> None:
    with serve_gitea() as gitea:
        api, harness = "/repos/acme/app/pulls", RepositoryHarness(tmp_path, gitea.get_environment())
        work = gitea.create_repository("app", tmp_path / "app", private=False)
        first = push(work, {f"{WORKFLOWS}/closed.yml": CLOSED})
        gitea.create_user("bob")
        until(lambda: gitea.request("GET", "/repos/acme/app")["empty"], lambda is_empty: not is_empty, WAIT_S_MAX)
        fork = gitea.fork("acme/app", "bob", tmp_path / "fork")

        def merge(number: int, style: str) -> None:
            """Gitea answers 405 while it checks a pull request in the background."""
            url, headers = f"{gitea.url}/api/v1{api}/{number}/merge", {"Authorization": f"token {gitea.tokens[ADMIN]}"}
            post = partial(httpx.post, url, json={"Do": style}, headers=headers, timeout=WAIT_S_MAX, trust_env=False)
            until(post, lambda response: response.status_code != 405, WAIT_S_MAX).raise_for_status()

        async def find_plan(number: int):
            with trio.fail_after(WAIT_S_MAX):
                while True:
                    await harness.poll()
                    if plans := [plan for plan in harness.list_plans() if plan.payload.get("number") == number]:
                        return plans[0]

        async with harness.start():
            await harness.service.add(f"{gitea.url}/acme/app", "", "", None)
            merged = push(fork, {"good": "1"}, "topic")
            merge(number := gitea.open_pull_request("acme/app", "bob:topic", user="bob"), "squash")
            later = push(fork, {"bad": "1"}, "topic")
            until(lambda: gitea.request("GET", f"{api}/{number}")["head"]["sha"], later.__eq__, WAIT_S_MAX)
            gitea.open_pull_request("acme/app", "bob:topic", user="bob")  # the base repository now has the commit
            closed = (await find_plan(number)).payload["pull_request"]
            assert closed["head"]["sha"] in (merged, closed["merge_commit_sha"])

            fork.git("reset", "--quiet", "--hard", first)
            fork.commit({"agit": "1"})
            fork.git("push", "--quiet", gitea.get_push_url("acme/app", "bob"), "HEAD:refs/for/main", "-o", "topic=agit")
            merge(3, "merge")
            assert (await find_plan(3)).payload["pull_request"]["head"]["repo"] is None

            work.git("pull", "--quiet", "origin", "main")
            push(work, {"own": "1"}, "own")
            number = gitea.open_pull_request("acme/app", "own")
            gitea.request("PATCH", f"{api}/{number}", {"state": "closed"})
            gitea.request("DELETE", "/repos/acme/app/branches/own")
            head = (await find_plan(number)).payload["pull_request"]["head"]
            assert (head["repo"]["full_name"], head["ref"]) == ("acme/app", "own")
