"""Decides what a job may do with its repository, on a member that has access to that repository.

The decision rests on the clock and the run's plan, not on the word of the job's machine: that machine must hold the
claim of a running task, and gets at most the permissions that the workflow gives to that task.
"""

import re
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final

import httpx
import structlog
import trio

from coterie.actions.runner.plans import RunPlanCache
from coterie.actions.runner.service.http import JobConnections
from coterie.cluster.repository_records import record_job_edit
from coterie.features.relay.connection import RelayConnection
from coterie.features.relay.git.push_recorder import PushRecorder
from coterie.features.relay.grant import CreatedCommits, Grant, RelayedJob, RelayError
from coterie.features.relay.handshake import RelayReply, RelayRequest, receive_message, send_message
from coterie.features.relay.job_quota import JobQuota
from coterie.features.relay.loops import LoopGuard, find_detection_time
from coterie.features.relay.records.call import RecordHandler
from coterie.features.relay.ref_rules import RefRules
from coterie.forge.client.api import GitHubApi, http_client
from coterie.forge.client.write_budget import WriteBudgets
from coterie.forge.credentials.app_key import AppKey, Installation
from coterie.forge.repositories.access import RepositoryAccess
from coterie.forge.repositories.forge_actions import ForgeActions, ForgeRun
from coterie.forge.repositories.git import GitRepository
from coterie.forge.shared_actions import SharingRepositories
from coterie.node.interface import Node
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.sandbox.untrusted_files import remove_tree
from coterie.system.disk import make_private_dir
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.authority.trust import get_declared_origin
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.workflow.authority.job_authority import derive_authority
from coterie_protocols.workflow.authority.token_permissions import (
    Permissions,
    intersect_permissions,
    merge_permissions,
    resolve_permissions,
)
from coterie_protocols.workflow.model import Submission

HANDSHAKE_S_MAX: Final = 30.0
CLAIM_WAIT_S_MAX: Final = 10.0
"""A job can connect before its claim has reached this member."""
REVOKE_S_MAX: Final = 5.0
JOBS_MAX: Final = 1024
"""The number of jobs whose commits and connections are remembered."""
NO_ACCESS: Final = "it does not issue job tokens for this repository"

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class RelayServer:
    """The relay of this member. `find_access` returns its access to the repository with a given ID."""

    node: Node
    plans: RunPlanCache
    blob_fetcher: BlobFetcher
    find_access: Callable[[str], Awaitable[RepositoryAccess | None]]
    staging_dir: Path
    app: AppKey | None = None
    budgets: WriteBudgets = field(default_factory=WriteBudgets)
    records: RecordHandler | None = None
    _quota: JobQuota = field(default_factory=JobQuota)
    _tag_locks: dict[str, trio.Lock] = field(default_factory=dict[str, trio.Lock])
    _jobs: BoundedCache[str, tuple[CreatedCommits, JobConnections]] = field(
        default_factory=lambda: BoundedCache(JOBS_MAX)
    )

    def __post_init__(self) -> None:
        if self.staging_dir.exists():
            remove_tree(self.staging_dir)
        make_private_dir(self.staging_dir)

    async def handle_stream(self, member: PeerId, stream: trio.abc.Stream) -> None:
        """Serve the stream of a job that runs on `member`, which may be this one."""
        try:
            with trio.move_on_after(HANDSHAKE_S_MAX) as handshake:
                request = await receive_message(stream, RelayRequest)
                grant, pushes = await self._authorize(member, request)
            if handshake.cancelled_caught:
                return
            remote = _strip_credentials(grant.url)
            remote = remote.removesuffix(".git") if grant.host else remote  # as actions/checkout writes it
            serves_records = self.records is not None and grant.reads_actions
            reply = RelayReply(permissions=dict(grant.permissions), remote=remote, serves_records=serves_records)
            async with http_client() as http:
                installation = await self._find_installation(grant, http)
                if not request.token:
                    async with self._issue_installation_token(grant, http, installation) as token:
                        await send_message(stream, reply.model_copy(update={"token": token}))
                        while token and await stream.receive_some():  # the stream stays open until the job ends
                            pass
                    return
                if installation is not None:  # unlike the job's own installation token, this one is renewed
                    grant = replace(grant, credential=installation.token)
                await send_message(stream, reply)
                rules = self._limit_writes(RefRules(grant, http, self.staging_dir), is_app=installation is not None)
                self._quota.watch(http)
                connection = RelayConnection(
                    rules, lambda: self._find_task(member, request) is not None, self._quota, self.records
                )
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(pushes.keep_renewing)
                    await connection.serve(stream)
                    nursery.cancel_scope.cancel()
        except (RelayError, UserError, BadMessage) as error:
            await send_message(stream, RelayReply(problem=str(error)))

    def _limit_writes(self, rules: RefRules, *, is_app: bool) -> RefRules:
        """Charge the job's writes to the budget that the reporter has for the same account."""
        grant = rules.grant
        if grant.host is None or grant.credential is None:
            return rules
        if is_app:
            budget = self.budgets.get_for_app(grant.host.name, grant.repository.full_name)
        else:
            budget = self.budgets.get_for_token(grant.host.name, grant.credential.digest)
        spend_write = partial(self._quota.spend_write, rules.api_authorization, budget)
        return replace(rules, grant=replace(grant, spend_write=spend_write))

    async def _authorize(self, member: PeerId, request: RelayRequest) -> tuple[Grant, PushRecorder]:
        run, task = await self._wait_for_task(member, request)
        provenance = self.node.coterie.repositories.get_provenance(run)
        access = await self.find_access(provenance.repository_id) if provenance else None
        if not provenance or not access:
            raise RelayError(NO_ACCESS)
        repository, submission = access.repository, await self._read_plan(run)
        assert run.submission is not None
        git, origin = submission.git.with_provenance(provenance), get_declared_origin(run.submission.op.facts)
        authority = derive_authority(submission.event, submission.payload, git, declared_origin=origin)
        pushes = PushRecorder(self.node, repository.id, self._build_guard(access, run, git.actor))
        record_edit = partial(record_job_edit, self.node, repository.id)
        recorders = pushes.record, record_edit, pushes.withdraw, pushes.require_no_loop
        created, connections = self._jobs.get(request.claim) or self._jobs.put(
            request.claim, (CreatedCommits(), JobConnections())
        )
        if request.is_supplied:
            is_directory = access.url.startswith("/")
            url = await GitRepository(access.git_dir).read_origin_url() if is_directory else access.url
            if authority.token != "read" and url.startswith(("http://", "https://")):
                url = _strip_credentials(url)
                grant = Grant(repository, url, access.git_dir, None, None, {}, request.token, *recorders)
                return replace(grant, is_supplied=True, connections=connections), pushes
        if not access.allows_job_token or (request.is_supplied and not access.url.startswith("/")):
            raise RelayError(NO_ACCESS)
        default = authority.get_default_permissions(repository.default_permissions)
        granted = authority.limit_permissions(_read_permissions(run, submission, task, default))
        permissions = intersect_permissions(request.permissions, granted)
        grant = Grant(
            repository, access.url, access.git_dir, access.host, access.token, permissions, request.token, *recorders
        )
        grant = replace(
            grant,
            job=RelayedJob(member, run, task, request.claim, submission, git, authority),
            reads_shared_actions=authority.reads_shared_actions,
            sharing=SharingRepositories(self.node, self.find_access),
            is_dependabot=authority.origin == "dependabot",
            created_commits=created,
            connections=connections,
            tag_lock=self._tag_locks.setdefault(repository.id, trio.Lock()),
        )
        return grant, pushes

    def _build_guard(self, access: RepositoryAccess, run: Run, actor: str) -> LoopGuard | None:
        host, repository = access.host, access.repository
        if host is None or (detected_s := find_detection_time(self.node, run)) is None:
            return None

        async def list_runs(commit: str) -> list[ForgeRun] | None:
            async with http_client() as http:
                return await ForgeActions(GitHubApi(host, access.token, http), repository.full_name).list_runs(commit)

        return LoopGuard(self.node, repository.id, actor, detected_s, list_runs)

    async def _wait_for_task(self, member: PeerId, request: RelayRequest) -> tuple[Run, TaskSpec]:
        with self.node.changes.watch() as changes, trio.move_on_after(CLAIM_WAIT_S_MAX):
            while not (claimed := self._find_task(member, request)):
                await changes.wait()
            return claimed
        raise RelayError("the job's attempt is not running")

    def _find_task(self, member: PeerId, request: RelayRequest) -> tuple[Run, TaskSpec] | None:
        """Return the task whose current attempt `member` holds. Placeholders, as for approvals, run no steps."""
        runs = self.node.runs
        run = runs.get(request.run)
        claim = run and runs.find_held_claim(run, request.claim, member)
        return (run, run.specs[claim.op.task]) if run and claim else None

    async def _read_plan(self, run: Run) -> Submission:
        assert run.submission is not None
        op, author = run.submission.op, run.submission.header.author
        await self.blob_fetcher.require((op.plan,), (author,), member=author)
        return self.plans.read(op.plan).submission

    @asynccontextmanager
    async def _issue_installation_token(
        self, grant: Grant, http: httpx.AsyncClient, installation: Installation | None
    ) -> AsyncGenerator[str]:
        """Yield a token of the GitHub App that is revoked on exit, or an empty string if there is no App.

        Dependabot's jobs get none, because GitHub could not limit it to Dependabot's branches.
        """
        if self.app is None or grant.host is None or installation is None or grant.is_dependabot:
            yield ""
            return
        scopes = {scope.replace("-", "_"): level for scope, level in grant.permissions.items()}
        token = await self.app.create_scoped_token(grant.repository.full_name, scopes, grant.host, http)
        try:
            yield token.value
        finally:
            with trio.CancelScope(deadline=trio.current_time() + REVOKE_S_MAX, shield=True):
                try:
                    await GitHubApi(grant.host, token, http).send("DELETE", "/installation/token")
                except UserError as error:
                    log.warning("cannot revoke a job's installation token", reason=error.message)

    async def _find_installation(self, grant: Grant, http: httpx.AsyncClient) -> Installation | None:
        """Return the App's installation if the relay acts as the App. One that only writes checks is of no use."""
        if self.app is None or grant.host is None or not self.app.serves(grant.host):
            return None
        installation = await self.app.get_installation(grant.repository.full_name, grant.host, http)
        return installation if "contents" in installation.permissions or grant.credential is None else None


def _read_permissions(run: Run, submission: Submission, task: TaskSpec, default: Permissions) -> Permissions:
    """Return the most that the workflow grants to any job of a task."""
    assert run.submission is not None
    is_whole_run = run.submission.op.placement == "run"
    keys = {job.job for job in submission.plan.jobs} if is_whole_run else {task.job.partition(" ")[0]}
    return merge_permissions(resolve_permissions(submission, key, default=default) for key in keys)


def _strip_credentials(url: str) -> str:
    return re.sub(r"^(https?://)[^/]*@", r"\1", url)
