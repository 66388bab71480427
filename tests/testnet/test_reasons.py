"""Asks a machine without the forge's credential why workflows did not start, with real daemons and the fake GitHub."""

import json

import pytest
import trio
from mcp import Client

from coterie.features.agents.server import build_server
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.manual import open_reader

pytestmark = [pytest.mark.daemons, pytest.mark.nightly]

JOBS = "jobs: {test: {runs-on: ubuntu-latest, steps: [{run: 'true'}]}}"
FILES = {
    ".github/workflows/ci.yml": f"on: {{push: {{branches: [main]}}, pull_request: {{branches: [next]}}}}\n{JOBS}",
    ".github/workflows/api.yml": f"on: {{push: {{paths: ['api/**']}}}}\n{JOBS}",
}
PATHS = "api.yml: no changed path matches api/**"


async def explain_with_mcp(name: str) -> str:
    async with Client(build_server()) as client:
        return (await client.call_tool("explain_run", {"run": name})).content[0].text


def test_every_machine_explains_a_push(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    root = tmp_path_factory.mktemp("why")
    with serve_forge(FakeForge()) as github, open_reader(root, action_url="") as reader:
        github.state.git_root = root / "git"
        repository = github.state.push("acme/app", FILES, private=True)
        run, laptop, host = reader.run, reader.get_machine("laptop"), github.url.removeprefix("http://")
        reader.get_machine("office").variables |= github.get_environment()
        run("office", f"coterie up -d && coterie repository add {github.url}/acme/app")
        run("office", "coterie invite")
        run("laptop", f"coterie join TOKEN && coterie up -d && git clone http://ada:token@{host}/acme/app.git")
        run("laptop", "cd app")
        push = "git commit -q --allow-empty -m work && git push -q origin HEAD && coterie watch"
        run("laptop", f"echo 1 > notes && git add . && {push} --wait 120", f"success\n{PATHS}")
        run("laptop", "coterie explain HEAD", f"started for push of … on main\n{PATHS}")

        result = laptop.run(f"git checkout -qb topic && echo 2 > notes && git add . && {push}")
        assert (result.returncode, result.stdout) == (5, "")
        assert "ci.yml: the branch topic does not match main" in result.stderr
        commit = run("laptop", "git rev-parse HEAD").strip()
        run("laptop", f"git -C {root}/git/acme/app.git update-ref refs/pull/1/head {commit}")
        head, base = {"ref": "topic", "sha": commit, "repo": ""}, {"ref": "main", "sha": repository.commit}
        repository.pulls.append({"number": 1, "state": "open", "head": head, "base": base})
        assert "the branch main does not match next" in laptop.run("coterie watch --wait 120").stderr

        run("office", "coterie down")
        for name in ("'#1'", "'acme/app#1'", f"{github.url}/acme/app/pull/1", commit[:7]):
            run("laptop", f"coterie explain {name}", "on #1 in …\nci.yml: the branch main does not match next")
        assert json.loads(run("laptop", "coterie explain HEAD --json"))["runs"] == []
        monkeypatch.setenv("COTERIE_SOCKET", str(laptop.home / "s"))
        assert f"|   {PATHS}" in trio.run(explain_with_mcp, commit)
        result = laptop.run(push)
        assert result.returncode == 5
        assert "no machine with access to it is online" in result.stderr
