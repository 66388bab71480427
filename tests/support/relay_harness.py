"""A job's gateway connected directly to a relay, for tests that run real clients through both."""

import os
import subprocess
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

import httpx
import trio

from coterie.actions.runner.jobs.contexts import JobAttempt, JobConfig
from coterie.actions.runner.service.gateway import Gateway, open_gateway
from coterie.actions.runner.service.gh_config import GhConfig
from coterie.features.relay.connection import RelayConnection
from coterie.features.relay.git.git_protocol import RefUpdate
from coterie.features.relay.grant import Grant
from coterie.features.relay.job_quota import JobQuota
from coterie.features.relay.ref_rules import RefRules
from coterie.forge.client.api import REQUEST_S_MAX
from coterie.forge.client.write_budget import WriteBudget
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import Host
from coterie.forge.shared_actions import SharingRepositories
from coterie.node.ports.relay import JobToken
from coterie.sandbox.workspace import Workspace, make_workspace
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata
from support.git_repository import ENVIRON

TOKEN = "cjt_only_for_tests"
WORKFLOW = "on: push\njobs:\n  job:\n    runs-on: ubuntu-latest\n    steps: [{run: 'true'}]\n"
CHECK_OUT = """
git init -q -b main work && cd work && git remote add origin "$COTERIE_REMOTE"
git config http.extraHeader "Authorization: Bearer $TOKEN"
git fetch -q --depth 1 origin main && git checkout -q main
"""


@dataclass(slots=True)
class RelayedJob:
    """A job with a token. `pushes` and `edits` list the changes that the relay has recorded."""

    directory: Path
    env: dict[str, str] = field(default_factory=dict)
    pushes: list[RefUpdate] = field(default_factory=list)
    withdrawn: list[RefUpdate] = field(default_factory=list)
    edits: dict[str, str] = field(default_factory=dict)
    is_active: bool = True
    gh: GhConfig | None = None
    gateway: Gateway | None = None

    async def run(self, script: str) -> subprocess.CompletedProcess[str]:
        """Run a shell script. Its output and errors are both in `stdout`."""
        options = {"capture_stdout": True, "stderr": subprocess.STDOUT, "check": False}
        result = await trio.run_process(["bash", "-ec", script], env=self.env, cwd=self.directory, **options)
        return subprocess.CompletedProcess(script, result.returncode, result.stdout.decode())

    async def run_in_checkout(self, script: str) -> subprocess.CompletedProcess[str]:
        return await self.run(f"rm -rf work\n{CHECK_OUT}\n{script}")

    async def run_gh(self, arguments: str) -> subprocess.CompletedProcess[str]:
        """Run `gh` with the job's token. The proxy keeps any request that bypasses the socket on this machine."""
        assert self.gh is not None
        env = {"GH_TOKEN": TOKEN, "GH_REPO": "acme/app", "HTTPS_PROXY": self.env["GITHUB_API_URL"], "CI": "true"}
        self.env |= {**env, **self.gh.build_variables(env, is_container=False), "DO_NOT_TRACK": "1"}
        return await self.run(f"gh {arguments}")

    async def call_api(self, method: str, path: str, body: object = None, **headers: str) -> httpx.Response:
        return await self.call_url(method, self.env["GITHUB_API_URL"] + path, body, **headers)

    async def call_url(self, method: str, url: str, body: object = None, **headers: str) -> httpx.Response:
        async with httpx.AsyncClient(trust_env=False, verify=False, timeout=60) as http:
            return await http.request(method, url, json=body, headers={"Authorization": f"token {TOKEN}", **headers})

    async def record_push(self, update: RefUpdate) -> None:
        self.pushes.append(update)

    async def withdraw_push(self, update: RefUpdate) -> None:
        self.withdrawn.append(update)

    async def record_edit(self, key: str, text: str) -> None:
        self.edits[key] = text


@asynccontextmanager
async def open_relayed_job(
    directory: Path,
    url: str,
    permissions: Mapping[str, str],
    *,
    full_name: str = "acme/app",
    visibility: str = "",
    reads_shared_actions: bool = True,
    sharing: SharingRepositories | None = None,
    is_dependabot: bool = False,
    is_supplied: bool = False,
    host: Host | None = None,
    credential: str = "",
    transport: httpx.AsyncBaseTransport | None = None,
    env: Mapping[str, str] | None = None,
    record_edit: Callable[[str, str], Awaitable[None]] | None = None,
    write_budget: WriteBudget | None = None,
) -> AsyncGenerator[RelayedJob]:
    """Yield a job of the repository at `url`, which is a path or a URL."""
    workspace = Workspace(directory / "job")
    make_workspace(workspace)
    job = RelayedJob(workspace.source)
    repository = Repository("id", full_name, "added", "git", full_name, default_branch="main", visibility=visibility)
    git_dir = Path(url) if url.startswith("/") else directory / "mirror"  # the mirror may be missing
    token = Token(credential, "the test") if credential else None
    recorders = job.record_push, record_edit or job.record_edit, job.withdraw_push
    grant = Grant(repository, url, git_dir, host, token, permissions, TOKEN, *recorders)
    grant = replace(
        grant, reads_shared_actions=reads_shared_actions, is_dependabot=is_dependabot, is_supplied=is_supplied
    )
    grant = replace(grant, sharing=sharing)
    git = RunMetadata(repository=full_name, server_url=host.web if host else "", api_url=host.api if host else "")
    submission = Submission(plan_workflow("ci.yml", WORKFLOW, event="push"), "push", {}, {}, git)
    # Actions such as create-pull-request run `git config --global`, which needs a file that it can replace.
    home = {"HOME": str(workspace.home), "GIT_CONFIG_GLOBAL": str(workspace.home / ".gitconfig")}
    base_env = {"PATH": os.environ["PATH"], "TOKEN": TOKEN, **ENVIRON, **home, **(env or {})}
    config = JobConfig(JobAttempt("run", "job", 1, "claim"), submission, workspace, "test", base_env)
    async with httpx.AsyncClient(trust_env=False, verify=False, transport=transport, timeout=REQUEST_S_MAX) as http:
        quota = JobQuota()
        quota.watch(http)
        authorization = RefRules(grant, http, directory).api_authorization
        grant = replace(grant, spend_write=partial(quota.spend_write, authorization, write_budget or WriteBudget()))

        async def forward(stream: trio.abc.Stream) -> None:
            await RelayConnection(RefRules(grant, http, directory), lambda: job.is_active, quota).serve(stream)

        job_token = JobToken(TOKEN, permissions, url, forward, has_forge=host is not None)
        async with open_gateway(job_token, config, submission.plan.jobs[0], runs_actions=True) as gateway:
            job.env = {**gateway.config.base_env, "GITHUB_API_URL": gateway.config.host_urls["api_url"]}
            job.env["GIT_TERMINAL_PROMPT"], job.gh = "0", gateway.gh
            job.gateway = gateway
            yield job
