"""Executes the commands in docs/guides/migration.md against the fake GitHub, and checks their output."""

import re

import pytest

from support.fake_forge.forge import FakeForge
from support.fake_forge.server import add_samples, serve_forge
from support.manual import open_reader

pytestmark = pytest.mark.daemons

DEPLOY = """
on: push
jobs:
  deploy:
    runs-on: ubuntu-latest
    steps: [{run: 'test "${{ secrets.DEPLOY_KEY }}" = "key for ${{ vars.REGION }}"'}]
"""


@pytest.mark.parametrize("end", ["## Try the workflows", pytest.param("", marks=pytest.mark.nightly, id="all")])
def test_the_guide_works(end: str, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    root = tmp_path_factory.mktemp("guide")
    with serve_forge(FakeForge()) as github, open_reader(root, action_url="") as reader:
        github.state.git_root = root / "git"
        add_samples(github)
        github.state.push("acme/site", {".github/workflows/deploy.yml": DEPLOY})
        for name, value in github.get_environment().items():
            monkeypatch.setenv(name, value)
        host, run = github.url.removeprefix("http://"), reader.run

        def run_unattended(name: str, command: str, expected: str = "") -> str:
            command = re.sub("--move|--undo", r"\g<0> --yes", command)
            return run(name, command.replace("github.com", host), expected.replace("github.com", host))

        monkeypatch.setattr(reader, "run", run_unattended)
        reader.run("desk", f"git clone http://ada:token@{host}/acme/site.git && printf 'key for eu' > deploy.key")
        reader.run("desk", "cd site")
        reader.run("desk", "coterie up -d")
        reader.follow("guides/migration.md", end=end)
