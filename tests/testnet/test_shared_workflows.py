"""Private workflows and actions on a real Gitea, for a machine that has no credential."""

from pathlib import Path

import pytest

from support.gitea import ADMIN, serve_gitea
from support.real_daemon import until
from testnet.test_job_tokens import RARE_POLLS, start_pair
from testnet.test_shared_secrets import WAIT_S_MAX, read_commit_log, run_command

pytestmark = [pytest.mark.daemons, pytest.mark.nightly, pytest.mark.needs_tool("gitea")]

ACTION = "runs: {using: composite, steps: [{shell: sh, run: echo hello from the action}]}\n"
CALLED = """
on: {workflow_call: {secrets: {KEY: {}}}}
jobs:
  build:
    runs-on: ubuntu-latest
    steps:
      - uses: SERVER/acme/shared/hello@main
      - run: 'echo "the key has ${#KEY} characters"'
        env: {KEY: "${{ secrets.KEY }}"}
"""
CALLER = "on: push\njobs: {call: {uses: SERVER/acme/shared/.gitea/workflows/build.yml@main, secrets: inherit}}\n"


def test_a_private_repository_uses_its_owners_workflow_action_and_secret(tmp_path: Path) -> None:
    with serve_gitea() as gitea, start_pair(tmp_path, RARE_POLLS, {}) as (poller, _):
        shared, app = (gitea.create_repository(name, tmp_path / name) for name in ("shared", "app"))

        def push(work, files: dict[str, str]) -> str:
            commit = work.commit({path: text.replace("SERVER", gitea.url) for path, text in files.items()}, "Change")
            work.git("push", "--quiet", "origin", "HEAD")
            return commit

        def add(name: str, *options: str) -> None:
            body = {"location": f"{gitea.url}/acme/{name}", "token": gitea.tokens[ADMIN]}
            poller.client.post("/v1/repositories/add", body, timeout_s=WAIT_S_MAX)
            if options:
                run_command(poller, "repository", "add", body["location"], *options)

        push(shared, {"hello/action.yml": ACTION, ".gitea/workflows/build.yml": CALLED})
        add("app")
        log = read_commit_log(poller, push(app, {".gitea/workflows/ci.yml": CALLER}))
        assert f"run: coterie repository add {gitea.url}/acme/shared --share-workflows" in log
        assert "GitHub" not in log

        add("shared", "--share-workflows")
        (tmp_path / "key").write_text("hunter2")
        run_command(poller, "secret", "set", "KEY", "-r", "acme/*", "--file", tmp_path / "key")
        commit = push(app, {"README.md": ""})
        log = read_commit_log(poller, commit)
        assert ("hello from the action" in log, "the key has 7 characters" in log) == (True, True), log
        until(lambda: set(gitea.get_statuses("acme/app", commit).values()), {"success"}.__eq__, WAIT_S_MAX)
