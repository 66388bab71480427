"""The real release-please and semantic-release, run as a step's programs through the relay against the fake GitHub."""

import json
import subprocess
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from coterie.forge.hosts import parse_host
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.relay_harness import TOKEN, open_relayed_job
from support.release_forge import ReleaseForge

INSTALL_S_MAX = 900
pytestmark = [pytest.mark.nightly, pytest.mark.needs_tool("npm")]

PACKAGES = ("release-please@17.9.0", "semantic-release@24.2.9")
PERMISSIONS = dict.fromkeys(("contents", "issues", "pull-requests"), "write")


@pytest.fixture(scope="module")
def programs() -> Path:
    """Install the packages into the virtual environment, once. None of their installation scripts run."""
    directory = Path(sys.prefix, "share", "-".join(PACKAGES))
    if not (directory / "node_modules/.package-lock.json").exists():  # npm writes it last
        command = ["npm", "install", "--ignore-scripts", "--no-audit", "--no-fund", f"--prefix={directory}", *PACKAGES]
        subprocess.run(command, check=True, timeout=INSTALL_S_MAX)
    return directory / "node_modules/.bin"


@asynccontextmanager
async def open_job(tmp_path: Path, files: dict[str, str], **options):
    """Yield a job, and a forge whose default branch ends with a feature."""
    forge = FakeForge()
    forge.state.git_root = tmp_path / "git"
    forge.state.push("acme/app", files, private=True)
    github = ReleaseForge(forge)
    github.git("update-ref", "refs/heads/main", github.git("commit-tree", "-pmain", "-mfeat: add a", "main^{tree}"))
    with serve_forge(forge):
        host, env = parse_host(forge.url, forge.get_environment()), {"GITHUB_TOKEN": TOKEN}
        options |= {"host": host, "credential": "token", "env": env}
        async with open_relayed_job(tmp_path, f"{forge.url}/acme/app.git", PERMISSIONS, **options) as job:
            job.env |= {"GITHUB_SERVER_URL": forge.url}
            yield job, github


async def test_release_please_opens_a_pull_request_and_releases_it(tmp_path, programs):
    options = (
        '--token "$TOKEN" --repo-url acme/app --release-type simple --api-url "$GITHUB_API_URL" '
        '--graphql-url "${GITHUB_API_URL%/v3}"'
    )
    async with open_job(tmp_path, {"version.txt": "0.0.0\n"}) as (job, github):
        opened = await job.run(f"{programs}/release-please release-pr {options}")
        assert (opened.returncode, github.labels) == (0, {"autorelease: pending"}), opened.stdout
        github.merge()
        released = await job.run(f"{programs}/release-please github-release {options}")
        assert (released.returncode, github.labels) == (0, {"autorelease: tagged"}), released.stdout
    assert github.git("show", "v1.0.0:version.txt") == "1.0.0"
    assert {"refs/tags/v1.0.0", "refs/heads/release-please--branches--main"} <= {push.ref for push in job.pushes}


async def test_semantic_release_tags_uploads_and_comments(tmp_path, programs):
    plugins = ["@semantic-release/commit-analyzer", ["@semantic-release/github", {"assets": ["app.txt"]}]]
    files = {".releaserc.json": json.dumps({"branches": ["main"], "plugins": plugins}), "app.txt": "built"}
    async with open_job(tmp_path, files) as (job, github):
        side = {"ref": "main", "sha": github.git("rev-parse", "main")}
        github.repo.pulls.append({"number": 1, "head": side, "base": side})
        github.merge()
        job.env |= {"GITHUB_ACTIONS": "true", "GITHUB_ACTION": "run", "GITHUB_REF": "refs/heads/main"}
        result = await job.run_in_checkout(f"{programs}/semantic-release")
        assert result.returncode == 0, result.stdout
    [release] = github.repo.releases
    assert (release["tag_name"], release["draft"], github.assets) == ("v1.0.0", False, {"app.txt": b"built"})
    assert (len(github.comments), github.labels) == (1, {"released"})
    assert "refs/tags/v1.0.0" in {push.ref for push in job.pushes}
