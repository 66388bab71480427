"""A server whose only credential was shared with it polls, reports and relays on the fake GitHub."""

from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from support.fake_forge.apps import create_app
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.real_daemon import DaemonProcess, kill_on_exit, until
from testnet.test_gitea import SETTINGS, WAIT_S_MAX, WORKFLOWS, run
from testnet.test_servers import wait_for_voters

pytestmark = [pytest.mark.daemons, pytest.mark.nightly]

CI = """
on: {push: {branches: [main]}}
permissions: {contents: write, statuses: write}
jobs:
  test:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - run: |
          git push origin HEAD:refs/heads/tested
          curl -fsS -H "Authorization: token ${{ github.token }}" -d '{"state": "success", "context": "own"}' \\
            "$GITHUB_API_URL/repos/$GITHUB_REPOSITORY/statuses/$GITHUB_SHA"
"""


@pytest.mark.usefixtures("short_leases")
@pytest.mark.parametrize(("command", "has_app"), [("add", True), ("migrate", True), ("migrate", False)])
def test_a_server_replaces_the_machine_that_shared(tmp_path: Path, command: str, has_app: bool) -> None:
    with serve_forge(FakeForge()) as github:
        github.state.git_root = tmp_path / "git"
        repo = github.state.push("acme/app", {f"{WORKFLOWS}/ci.yml": CI}, private=True)
        settings, url = {**SETTINGS, "container_engine": "none", "action_url": ""}, f"{github.url}/acme/app"
        own: dict[str, object] = {}
        if has_app:
            app = create_app(github)
            (key := tmp_path / "app.pem").write_text(app.export_key())
            key.chmod(0o600)
            own = {"github": {"app_id": app.id, "app_key": str(key), "app_host": github.url}}
        admin = DaemonProcess(tmp_path / "admin", settings=settings | own, env=github.get_environment())
        server = DaemonProcess(tmp_path / "server", settings=settings | {"slots": 0})
        laptop = DaemonProcess(tmp_path / "laptop", settings=settings)
        init_coterie(admin.data_dir, "team")
        with kill_on_exit(admin, server, laptop):
            admin.start().wait_until_ready()
            run(admin, "repository", command, url, "--shared", *(("--move", "--yes") if command == "migrate" else ()))
            assert repo.disabled == ({f"{WORKFLOWS}/ci.yml"} if command == "migrate" else set())
            for machine, options in ((server, ["--server"]), (laptop, [])):
                join(machine.data_dir, run(admin, "invite", *options).strip(), machine.data_dir.name, (), 2)
                machine.start()
            for machine in (server, laptop):
                machine.wait_until_ready()
            until(admin.client.repositories, lambda it: "server" in it["repositories"][0]["pollers"], WAIT_S_MAX)
            run(admin, "voters", "set", "server")
            for machine in (server, laptop):
                wait_for_voters(machine, "server")
            until(laptop.client.status, lambda status: status["connected"] == 2, WAIT_S_MAX)
            admin.stop()

            with github.changed:
                github.requests.clear()
                commit = github.state.push("acme/app", {"a": "1"}).commit

            def get_results() -> dict[str, str | None]:
                with github.changed:
                    statuses = {item["context"]: item["state"] for item in repo.statuses if item["sha"] == commit}
                    checks = (item for item in repo.checks if item["head_sha"] == commit)
                    return statuses | {f"check {item['name']}": item.get("conclusion") for item in checks}

            name = "check " * has_app + ("test" if command == "migrate" else "coterie: ci.yml / test")
            results = until(get_results, lambda found: found.get(name) not in (None, "pending"), WAIT_S_MAX)
            assert results == {name: "success", "own": "success"}
            assert github.state.resolve_branch(repo, "refs/heads/tested") == commit
            with github.changed:
                tokens = {request.headers.get("authorization", "").partition(" ")[2] for request in github.requests}
            assert ("token" in tokens) == (not has_app), "the admin's own token is shared only if there is no App"

            credential = "the key of the GitHub App" if has_app else "the token for"
            assert f"coterie repository add {url} --shared" in (left := run(server, "leave", "--yes"))
            assert left.startswith(credential)
