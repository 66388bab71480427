"""The implementation of the `Daemon` protocol: resolves ID prefixes, submits runs and streams logs."""

import os
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, aclosing, asynccontextmanager
from dataclasses import dataclass, field, replace
from importlib.metadata import version
from pathlib import Path
from typing import Final, Literal, cast, get_args

import trio

from coterie.cluster.debugging.pause_views import list_pauses
from coterie.cluster.diagnosis.authority import read_trigger, read_undeclared_trigger
from coterie.cluster.diagnosis.internals import ClockLogView, RankingView, build_clock_log, build_ranking
from coterie.cluster.diagnosis.voter_risks import find_voter_risk
from coterie.cluster.interface import ArtifactSource, MapSummary, Values
from coterie.cluster.job_view_cache import JobViewCache
from coterie.cluster.members.invitations import (
    InvitationTerms,
    check_temporary_invitation,
    make_invitation,
    parse_contact,
    select_contacts,
)
from coterie.cluster.members.lagging_members import describe_pruning_blocker
from coterie.cluster.members.views import FormerMemberView, InviteView, MemberView, SharedInvitationView
from coterie.cluster.requests import RerunRequest, SubmitRequest
from coterie.cluster.retention.feature_stores import FeatureStore
from coterie.cluster.retention.freed_runs import free_run
from coterie.cluster.retention.views import FreedRunView, KeptRunView
from coterie.cluster.runs.approvals import EnvironmentService, decide_approvals, find_runs_awaiting_approval
from coterie.cluster.runs.artifacts import find_artifact_conflicts
from coterie.cluster.runs.copies import wait_for_copy
from coterie.cluster.runs.logs import RunLogs
from coterie.cluster.runs.missing_blobs import MissingBlobErrors
from coterie.cluster.runs.reruns import RerunPlanner, list_reused_blobs, list_rollback_warnings
from coterie.cluster.runs.source_trees import store_source
from coterie.cluster.runs.steps import fetch_run_steps, strip_summaries
from coterie.cluster.runs.submission import Submitter, require_capacity
from coterie.cluster.secrets.value_store import ValueStores
from coterie.cluster.status_views import ClockView, IsolationView, KeptView, StatusView, VerifyView
from coterie.cluster.store_verification import verify, verify_blobs
from coterie.cluster.tasks.tasks import get_task_status
from coterie.cluster.tasks.views import TaskStatus
from coterie.cluster.view_builders import add_address_book_data, build_clock_view, build_member_view, build_run_view
from coterie.cluster.views import ArtifactView, CopiesView, JobStepsView, RunView
from coterie.formats.artifact_file import compute_artifact_id
from coterie.formats.short_names import parse_run_name
from coterie.node.peer.peer import Peer
from coterie.node.ports.blobs import Blobs
from coterie.node.ports.events import Store
from coterie.node.ports.network import KnownPeer, Network, NetworkCounters
from coterie.node.ports.tasks import Logs
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.node.transfer.fetch_server import UploadProgress, read_blob
from coterie.system.wall_clock import format_rfc3339, unix_ms
from coterie_protocols.clock.ops import LABELS_MAX, ROLES, SERVER_LABEL, TEMPORARY_LABEL, Artifact, Role, RunId
from coterie_protocols.errors import (
    LOST_ADMIN_HINT,
    MISSING_ROLE_HINT,
    NotAllowed,
    NotFound,
    TryLater,
    UserError,
    suggest_names,
)
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.history.pruning import PINNED_RUNS_TOPIC
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.resources import NO_RESOURCES
from coterie_protocols.results import escape_cancel_reason
from coterie_protocols.scheduling.claims.workers import is_for_workers, is_user_task
from coterie_protocols.scheduling.runs.run import Run, RunStatus

CANDIDATES_SHOWN_MAX: Final = 5
INVITE_VALID_S_MAX: Final = 366 * 24 * 3600.0


@dataclass(slots=True)
class DaemonService:
    """Implements `interface.Daemon` with the components that `coterie.app` assembles.

    See that protocol for the documentation of the methods.
    """

    key: SigningKey
    name: str
    data_dir: Path
    peer: Peer
    store: Store
    network: Network
    blobs: Blobs
    local_logs: Logs
    blob_fetcher: BlobFetcher
    values: ValueStores
    submitter: Submitter
    stopping: trio.Event
    started_at: float
    get_network_counters: Callable[[], NetworkCounters] | None = None
    find_peer: Callable[[PeerId], KnownPeer | None] = lambda _: None
    """Looks up a peer in the address book."""
    isolation: IsolationView | None = None
    get_legacy_bytes: Callable[[], int] = lambda: 0
    """Returns the size of the data left by an earlier release.

    That data is not deleted until the machine's owner enables retention limits for it.
    """
    get_dashboard_address: Callable[[], str] = lambda: ""
    map_summaries: Sequence[MapSummary] = ()
    artifact_sources: Sequence[ArtifactSource] = ()
    state_stores: Sequence[FeatureStore] = ()
    uploads: UploadProgress = field(default_factory=UploadProgress)
    running_version: str = field(default_factory=lambda: version("coterie"))
    """Read at startup, because an upgrade changes the installed version while the daemon runs."""

    @property
    def _replica(self) -> ReplicaQueries:
        return self.peer.node

    # -- queries --------------------------------------------------------------------------------------------------

    def get_status(self) -> StatusView:
        """Return a summary of the daemon's state."""
        replica = self._replica
        statuses = [replica.runs.get_status(run) for run in replica.runs.workflow_runs]
        risk, hold = find_voter_risk(replica), replica.members.explain_hold()
        return StatusView(
            peer=replica.me,
            name=self.name,
            coterie=replica.coterie.id,
            coterie_name=replica.coterie.name,
            version=self.running_version,
            pid=os.getpid(),
            uptime_s=round(trio.current_time() - self.started_at, 3),
            roles=tuple(sorted(replica.members[replica.me].roles)) if replica.me in replica.members else (),
            labels=tuple(sorted(replica.capacity.get_labels(replica.me))),
            slots=replica.local.slots,
            free=replica.local.free_slots,
            draining=replica.local.is_drain_requested,
            paused=replica.capacity.get_pause_reason(replica.me),
            twin=replica.local.duplicate_identity,
            is_excerpt=replica.log.is_partial,
            lacks_history=replica.finality.lacks_history,
            unverified_removal=self._describe_unverified_removal(),
            addresses=tuple(f"{address}/p2p/{replica.me}" for address in self.network.addresses()),
            members=len(replica.members),
            vanished=sum(map(replica.members.has_vanished, replica.members)),
            connected=len(self.network.connected() & replica.members.keys()),
            events=replica.log.event_count,
            digest=replica.log.digest(),
            runs={status: statuses.count(status) for status in sorted(set(statuses))},
            running=tuple(f"{run}/{task}" for run, task in replica.local.jobs),
            data_dir=str(self.data_dir),
            isolation=self.isolation,
            approvals=tuple(find_runs_awaiting_approval(replica)),
            kept_for=tuple(
                KeptView(peer, replica.members.get_name(peer), size)
                for peer, size in self.blob_fetcher.quotas.get_all_usage().items()
                if peer in replica.members
            ),
            kept_bytes_max=self.blob_fetcher.quotas.bytes_max,
            found_bytes=self.get_legacy_bytes(),
            tasks={status: count for status, count in self._count_tasks().items() if count},
            workers=self.peer.workers.count(),
            duties=self.peer.workers.list_singletons(),
            dashboard=self.get_dashboard_address(),
            outdated=(hold.describe(),) if hold else (),
            voters=tuple(map(replica.members.get_name, replica.finality.voters)),
            missing_voters=tuple(map(replica.members.get_name, replica.finality.missing_voters)),
            voters_warning=risk.warning,
            voters_fix=risk.fix,
            is_synced=replica.finality.is_synced,
            pauses=tuple(view for _, view in list_pauses(replica)),
            to_upgrade=tuple(map(replica.members.get_name, replica.members.outdated)),
            old_runs=describe_pruning_blocker(replica) or "",
        )

    def _describe_unverified_removal(self) -> str:
        claim, members = self.peer.unverified_removal, self._replica.members
        if claim is None or claim.peer not in members:
            return ""
        return f"{members.get_name(claim.peer)} reports that {claim.reason}"

    def _count_tasks(self) -> Mapping[str, int]:
        """Return the number of worker tasks by status."""
        runs = self._replica.runs
        statuses = [get_task_status(run, runs) for run in runs.all if is_user_task(run)]
        return {status: statuses.count(status) for status in get_args(TaskStatus)}

    def list_members(self) -> tuple[MemberView, ...]:
        """Return the members, starting with this peer."""
        replica, connected, now = self._replica, self.network.connected(), trio.current_time()
        peers = sorted(replica.members, key=lambda peer: (peer != replica.me, peer))
        free = replica.capacity.count_free_slots()
        reserved = replica.capacity.sum_reserved()
        views = [
            build_member_view(
                replica, peer, now, connected, self.name, free.get(peer, 0), reserved.get(peer, NO_RESOURCES)
            )
            for peer in peers
        ]
        return tuple(
            add_address_book_data(view, known_peer) if (known_peer := self.find_peer(PeerId(view.peer))) else view
            for view in views
        )

    def list_overused_invitations(self) -> tuple[SharedInvitationView, ...]:
        """Return the invitations that admitted more machines than they allow."""
        groups = self._replica.coterie.find_overused_invitations()
        return tuple(
            SharedInvitationView(group[0].uses, tuple(sorted(member.peer for member in group))) for group in groups
        )

    def list_former_members(self) -> tuple[FormerMemberView, ...]:
        """Return the machines that left or were removed, most recent first."""
        former = sorted(self._replica.members.former.values(), key=lambda removal: removal.time_ms, reverse=True)
        return tuple(
            FormerMemberView(
                removal.member.peer,
                self._replica.members.get_name(removal.member.peer),
                removal.by,
                format_rfc3339(removal.time_ms),
                removal.reason,
            )
            for removal in former
        )

    def get_clock(self) -> ClockView:
        """Return the heads, frontier and digest of this peer's clock."""
        return replace(build_clock_view(self._replica), held_up_by=describe_pruning_blocker(self._replica))

    def get_clock_log(self, limit: int) -> ClockLogView:
        return build_clock_log(self._replica, limit)

    def get_ranking(self, prefix: str, job: str) -> RankingView:
        return build_ranking(self._replica, self._find_run(prefix), job)

    def list_runs(self, limit: int) -> tuple[RunView, ...]:
        """Return up to `limit` runs, newest first."""
        runs = self._replica.runs.workflow_runs
        runs = sorted(runs, key=_get_submitted_ms, reverse=True)[:limit]
        replica, steps, now = self._replica, self.peer.steps, trio.current_time()
        return tuple(
            self.add_maps(build_run_view(replica, run, steps, now, read_undeclared_trigger(self.blobs, replica, run)))
            for run in runs
        )

    def run(self, prefix: str) -> RunView:
        """Return a run. May raise NotFound."""
        return self._build_view(self._find_run(prefix))

    def follow_run(self, run: str, cache: JobViewCache) -> RunView:
        return self._build_view(self._find_run(run), cache)

    async def fetch_steps(self, prefix: str, summaries: bool) -> tuple[JobStepsView, ...]:
        """Fetch the step results of finished jobs from the peers that have them. May raise NotFound."""
        jobs = await fetch_run_steps(self._find_run(prefix), self._replica.runs, self.blobs, self.blob_fetcher)
        return jobs if summaries else strip_summaries(jobs)

    async def wait_for_copy(self, prefix: str) -> CopiesView:
        """Wait briefly for another member to store a run's plan and source tree. May raise NotFound."""
        return await wait_for_copy(self._find_run(prefix), self._replica, self.blobs, self.network, self.uploads)

    async def list_artifacts(self, prefix: str, *, builds: bool = True) -> tuple[ArtifactView, ...]:
        """Return the artifacts that a run has produced so far, and if it `builds`, those on demand. Raise UserError."""
        return tuple(
            ArtifactView(artifact.name, compute_artifact_id(artifact), artifact.size_bytes, artifact.blob)
            for artifact in await self._find_artifacts(self._find_run(prefix), lambda _: builds)
        )

    @asynccontextmanager
    async def open_artifact(self, prefix: str, name: str) -> AsyncGenerator[AsyncIterator[bytes]]:
        """Stream an artifact, fetching it from another peer if necessary. May raise NotFound or TryLater."""
        run = self._find_run(prefix)
        listed = await self._find_artifacts(run, lambda first: name == first or name.startswith(f"{first}.part-"))
        artifacts = {artifact.name: artifact for artifact in listed}
        if name not in artifacts:
            raise NotFound(f"the run has no artifact {name!r}", suggest_names(name, artifacts))
        workers = {claim.author for task in run.specs for claim in run.get_claims(task)}
        try:
            await self.blob_fetcher.require((artifacts[name].blob,), sorted(workers))
        except TryLater:
            missing_blobs = MissingBlobErrors(self._replica, self.blobs, self.network)
            raise missing_blobs.build_error(
                run, f"the artifact {name}", artifacts[name].blob, sorted(workers)
            ) from None
        async with aclosing(read_blob(self.blobs, artifacts[name].blob, 0)) as chunks:
            yield chunks

    async def _find_artifacts(self, run: Run, should_build: Callable[[str], bool]) -> tuple[Artifact, ...]:
        renamed = (conflict.renamed for conflict in find_artifact_conflicts(run, self._replica.runs))
        artifacts = [*self._replica.runs.get_published_artifacts(run), *renamed]
        for list_more in self.artifact_sources:
            artifacts += await list_more(run, should_build)
        return tuple(artifact for artifact in artifacts if artifact.size_bytes)

    def _build_view(self, run: Run, cache: JobViewCache | None = None) -> RunView:
        op = run.submission.op if run.submission else None
        trigger = read_trigger(self.blobs, op.plan, op.event) if op else None
        view = build_run_view(self._replica, run, self.peer.steps, trio.current_time(), trigger, cache)
        return replace(self.add_maps(view), overtaken_by=self._replica.runs.find_overtaking_run(run, run.specs))

    def add_maps(self, view: RunView) -> RunView:
        return replace(view, maps=tuple(entry for summarize in self.map_summaries for entry in summarize(view)))

    def _find_run(self, prefix: str) -> Run:
        if (exact := self._replica.runs.get(RunId(prefix))) is not None and exact.submission is not None:
            return exact
        if parse_run_name(prefix):
            raise NotFound(f"{prefix!r} is a run's number, not its ID", "pass the ID; see: coterie list")
        runs = self._replica.runs.find(prefix)
        if len(runs) == 1:
            return runs[0]
        if not runs:
            horizon_ms = self._replica.log.horizon_ms
            detail = (
                f"; runs that finished before {format_rfc3339(horizon_ms)[:10]} have been pruned" if horizon_ms else ""
            )
            detail = "; older runs are still being synchronized" if self._replica.log.is_partial else detail
            raise NotFound(f"run {prefix!r} not found{detail}", "see: coterie list")
        candidates = ", ".join(run.id for run in runs[:CANDIDATES_SHOWN_MAX])
        raise NotFound(f"the prefix {prefix!r} matches {len(runs)} runs: {candidates}", "use a longer prefix")

    # -- commands -------------------------------------------------------------------------------------------------

    async def submit(self, request: SubmitRequest, source: Path | None = None) -> RunView:
        """Plan, store and announce a run, and return once it is durable. May raise InvalidWorkflow or NotAllowed."""
        self._require_submitter()
        tree = await store_source(self.blobs, request, source)
        submit = await self.submitter.build_op(request, tree)
        require_capacity(submit, self._replica)
        return self.run(await self.peer.node.submit(submit))

    def _require_submitter(self) -> None:
        if not self._replica.local.may("submit"):
            raise NotAllowed("this machine does not have the `submit` role", MISSING_ROLE_HINT)

    def get_value_store(self, kind: Literal["secrets", "variables"]) -> Values:
        """Return this machine's store of secrets or variables."""
        return self.values.secrets if kind == "secrets" else self.values.variables

    @property
    def rerun_planner(self) -> RerunPlanner:
        return RerunPlanner(self.key, self._replica, self.blobs, self.blob_fetcher, self.values, self.submitter)

    async def rerun(self, prefix: str, request: RerunRequest) -> RunView:
        """Resubmit a finished run, and return the new run once it is durable. May raise UserError."""
        self._require_submitter()
        if is_for_workers(self._find_run(prefix)):
            raise UserError("a worker task cannot be rerun", "submit a new task: coterie task submit --help")
        run = self._find_run(prefix)
        submit = await self.rerun_planner.build_op(run, request)
        warnings = list_rollback_warnings(run, submit, self._replica.runs)
        require_capacity(submit, self._replica)
        new_run = self._find_run(await self.peer.node.submit(submit))
        self.blob_fetcher.prefetch(
            list_reused_blobs(new_run, self._replica.runs), ()
        )  # Keep local copies, as for every run submitted here.
        view = self._build_view(new_run)
        return replace(view, warnings=(*view.warnings, *warnings))

    async def cancel(self, prefix: str, reason: str) -> RunView:
        """Record the cancellation of a run, unless it has finished. May raise NotFound or NotAllowed."""
        run = self._find_run(prefix)
        if not self._replica.runs.has_ended(run):
            await self.peer.node.cancel(run.id, escape_cancel_reason(reason))
        return self._build_view(run)

    async def set_pinned(self, prefix: str, keep: bool) -> KeptRunView:
        """Pin or unpin a run on all members. May raise NotFound or NotAllowed."""
        run = self._find_run(prefix)
        self._require_submitter()
        await self.peer.node.write_notes(PINNED_RUNS_TOPIC, {run.id: "kept" if keep else ""})
        return KeptRunView(run.id, keep)

    async def free_run(self, prefix: str) -> FreedRunView:
        """Make all members delete the files of a finished run. May raise UserError."""
        run = self._find_run(prefix)
        self._require_submitter()
        return FreedRunView(tuple(await free_run(self.peer.node, run)))

    async def approve(self, prefix: str, job: str | None, reject: bool, comment: str) -> RunView:
        """Approve or reject the jobs that are waiting for this peer's approval. May raise UserError."""
        run = self._find_run(prefix)
        await decide_approvals(self.peer.node, run, job, reject, comment)
        return self._build_view(run)

    @property
    def environments(self) -> EnvironmentService:
        """The environment protection rules that are stored on this machine."""
        return EnvironmentService(self.values.environments, self._replica)

    def invite(
        self,
        roles: tuple[str, ...],
        labels: tuple[str, ...],
        uses: int,
        valid_s: float,
        invitee: str = "",
        *,
        contact: str = "",
    ) -> InviteView:
        """Create an invitation, optionally for the machine named `invitee`.

        Raise NotAllowed if this peer is not an admin.
        """
        if not self._replica.local.may("admin"):
            raise NotAllowed(
                "only an admin can create invitations", f"run `coterie invite` on an admin's machine; {LOST_ADMIN_HINT}"
            )
        if (key := self._replica.coterie.get_issuer_key()) is None:
            raise NotAllowed(
                "this machine cannot create invitations: the admin that promoted it could not delegate that permission",
                f"run `coterie invite` on that admin's machine or on another admin's; {LOST_ADMIN_HINT}",
            )
        if not roles or not set(roles) <= ROLES:
            raise UserError(f"unknown role among {', '.join(roles)}", "valid roles: " + ", ".join(sorted(ROLES)))
        if SERVER_LABEL in labels and (uses != 1 or set(roles) != {"submit", "work"}):
            raise UserError(
                "an invitation for a server admits one machine, with the roles of a server",
                "omit --uses and --role; to add roles later, use: coterie peer role",
            )
        if TEMPORARY_LABEL in labels:
            check_temporary_invitation(self._replica, roles, labels)
        if len(labels) > LABELS_MAX or not 1 <= uses <= 1_000_000 or not 0 < valid_s <= INVITE_VALID_S_MAX:
            raise UserError(
                "the number of labels, the number of uses or the validity period is out of range",
                "see: coterie invite --help",
            )
        connected_members = sorted(self.network.connected() & self._replica.members.keys())
        contacts, required = select_contacts(
            self.key.peer_id, self.network.addresses(), filter(None, map(self.find_peer, connected_members))
        )
        if contact:
            contacts = (parse_contact(self._replica, contact), *contacts)
        terms = InvitationTerms(cast(tuple[Role, ...], roles), labels, uses, unix_ms() + int(valid_s * 1000))
        return make_invitation(key, self._replica, terms, tuple(dict.fromkeys(contacts)), invitee, required)

    async def verify(self) -> VerifyView:
        """Verify every stored event, blob and state, and compare the state digests."""
        count, damaged = await verify_blobs(self.blobs, self.blob_fetcher)
        view = await verify(self.peer.replica, self.store)
        states = [await store.verify() for store in self.state_stores]
        damaged_states = [problem for result in states for problem in result.problems]
        return replace(
            view,
            problems=(*view.problems, *damaged, *damaged_states),
            blobs=count,
            damaged_blobs=len(damaged),
            states=sum(result.count for result in states),
            damaged_states=len(damaged_states),
        )

    def render_metrics(self) -> bytes:
        """Return the daemon's metrics in the Prometheus text format."""
        replica, metrics = self._replica, self.peer.metrics
        metrics.set_clock_stats(replica.log.event_count, replica.log.pending_count, len(replica.log.heads))
        metrics.set_peer_counts(len(replica.members), len(self.network.connected() & replica.members.keys()))
        statuses = [replica.runs.get_status(run) for run in replica.runs.workflow_runs]
        metrics.set_run_counts({status: statuses.count(status) for status in get_args(RunStatus)})
        metrics.set_worker_counts(self.peer.workers.count(), self._count_tasks())
        metrics.set_inbox_depth(self.peer.inbox_depth())
        if self.get_network_counters is not None:
            metrics.set_network_counters(self.get_network_counters())
        return metrics.render()

    def watch_changes(self) -> AbstractContextManager[AsyncIterator[str | None]]:
        """Watch for changes. The iterator yields the ID of a changed run, or None for any other change."""
        return self.peer.node.changes.watch()

    def stop(self) -> None:
        """Start a graceful shutdown."""
        self.stopping.set()

    def open_log(
        self, prefix: str, job: str, attempt: int | None, offset: int, follow: bool
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Stream a job's log from any peer that has it. `attempt` defaults to the effective one. May raise NotFound."""
        return self._logs.read(self._find_run(prefix), job, attempt, offset, follow)

    def has_log(self, prefix: str, job: str) -> bool:
        """Return whether a job's log is stored on this machine. May raise NotFound."""
        return self._logs.is_local(self._find_run(prefix), job)

    @property
    def _logs(self) -> RunLogs:
        return RunLogs(self._replica, self.local_logs, self.blobs, self.blob_fetcher, self.network)


def _get_submitted_ms(run: Run) -> int:
    return run.origin.submitted_ms if run.origin else 0
