"""The daemon as the control socket sees it: finds things by prefix, plans what is submitted, streams logs."""

import os
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager, aclosing, asynccontextmanager
from dataclasses import dataclass, replace
from importlib.metadata import version
from pathlib import Path
from typing import Final, Literal, cast, get_args

import trio

from coterie.cluster.interface import Values
from coterie.cluster.members.invitations import Terms, contacts_of, make_invitation
from coterie.cluster.members.left_behind import hindrance, outdated
from coterie.cluster.requests import RerunRequest, SubmitRequest
from coterie.cluster.runs.approving import KeptEnvironments, approvals_wanted, tasks_to_decide
from coterie.cluster.runs.logs import RunLogs
from coterie.cluster.runs.missing_blobs import GoneFiles
from coterie.cluster.runs.rerunning import Repeater, kept_blobs
from coterie.cluster.runs.steps import steps_of_run, without_summaries
from coterie.cluster.runs.submitting import Submitter, require_takers
from coterie.cluster.secrets.value_store import KeptValues
from coterie.cluster.store_verification import verify
from coterie.cluster.tasks.tasks import task_status
from coterie.cluster.tasks.views import TaskStatus
from coterie.cluster.view_building import clock_view, member_view, run_view, with_peer_book
from coterie.cluster.views import (
    ArtifactView,
    ClockView,
    FormerMemberView,
    InviteView,
    IsolationView,
    JobStepsView,
    KeptView,
    MemberView,
    RunView,
    SharedInvitationView,
    StatusView,
    VerifyView,
)
from coterie.formats.artifact_file import artifact_number
from coterie.network.report import NetworkCounters
from coterie.peer.copies import Copies
from coterie.peer.peer import Peer
from coterie.peer.serving import read_blob
from coterie.ports.blobs import Blobs
from coterie.ports.events import Store
from coterie.ports.network import KnownPeer, Network
from coterie.ports.tasks import Logs
from coterie.retention.needed import KEPT_RUNS
from coterie.retention.views import KeptRunView
from coterie.system.wall_clock import rfc3339, unix_ms
from coterie_protocols.clock.ops import LABELS_MAX, ROLES, Artifact, Role, RunId
from coterie_protocols.errors import NotAllowed, NotFound, TryLater, UserError, names_like
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.run import Run, RunStatus
from coterie_protocols.scheduling.workers import is_for_workers, is_task

CANDIDATES_SHOWN_MAX: Final = 5
INVITE_VALID_S_MAX: Final = 366 * 24 * 3600.0


@dataclass(slots=True)
class Service:
    """Implements `interface.Daemon` over the parts that `app` put together."""

    key: SigningKey
    name: str
    data_dir: Path
    peer: Peer
    store: Store
    network: Network
    blobs: Blobs
    logs_here: Logs
    copies: Copies
    values: KeptValues
    submitter: Submitter
    stopping: trio.Event
    started_at: float
    count_network: Callable[[], NetworkCounters] | None = None
    find_peer: Callable[[PeerId], KnownPeer | None] = lambda _: None
    """Looks a peer up in the peer book."""
    isolation: IsolationView | None = None
    found_bytes: Callable[[], int] = lambda: 0
    """The size of what an earlier version left here, and stays until the owner decides."""
    page_address: Callable[[], str] = lambda: ""

    @property
    def _replica(self) -> Replica:
        return self.peer.replica

    # -- what is --------------------------------------------------------------------------------------------------

    def status(self) -> StatusView:
        """The state of this daemon."""
        replica = self._replica
        statuses = [replica.runs.status(run) for run in replica.runs.workflow_runs]
        return StatusView(
            peer=replica.me,
            name=self.name,
            coterie=replica.coterie.id,
            coterie_name=replica.coterie.name,
            version=version("coterie"),
            pid=os.getpid(),
            uptime_s=round(trio.current_time() - self.started_at, 3),
            roles=tuple(sorted(replica.members[replica.me].roles)) if replica.me in replica.members else (),
            labels=tuple(sorted(replica.capacity.labels_of(replica.me))),
            slots=replica.local.slots,
            free=replica.local.free_slots,
            draining=replica.local.is_drain_requested,
            twin=replica.local.duplicate_identity,
            is_excerpt=replica.log.is_partial,
            addresses=tuple(f"{address}/p2p/{replica.me}" for address in self.network.addresses()),
            members=len(replica.members),
            connected=len(self.network.connected() & replica.members.keys()),
            events=replica.log.event_count,
            digest=replica.log.digest(),
            runs={status: statuses.count(status) for status in sorted(set(statuses))},
            running=tuple(f"{run}/{task}" for run, task in replica.local.jobs),
            data_dir=str(self.data_dir),
            isolation=self.isolation,
            approvals=tuple(approvals_wanted(replica)),
            kept_for=tuple(
                KeptView(peer, replica.members.name_of(peer), size)
                for peer, size in self.copies.quotas.shown().items()
                if peer in replica.members
            ),
            kept_bytes_max=self.copies.quotas.bytes_max,
            found_bytes=self.found_bytes(),
            tasks={status: count for status, count in self._tasks().items() if count},
            workers=self.peer.workers.count(),
            duties=self.peer.workers.duties(),
            dashboard=self.page_address(),
            outdated=tuple(outdated(replica).values()),
            old_runs=hindrance(replica) or "",
        )

    def _tasks(self) -> Mapping[str, int]:
        """The number of tasks for workers by their status."""
        runs = self._replica.runs
        found = [task_status(run, runs) for run in runs.all if is_task(run)]
        return {status: found.count(status) for status in get_args(TaskStatus)}

    def members(self) -> tuple[MemberView, ...]:
        """The coterie, self first."""
        replica, connected, now = self._replica, self.network.connected(), trio.current_time()
        peers = sorted(replica.members, key=lambda peer: (peer != replica.me, peer))
        free = replica.capacity.free_slots()
        views = [member_view(replica, peer, now, connected, self.name, free.get(peer, 0)) for peer in peers]
        return tuple(
            with_peer_book(view, known) if (known := self.find_peer(PeerId(view.peer))) else view for view in views
        )

    def shared_invitations(self) -> tuple[SharedInvitationView, ...]:
        """The invitations that let in more machines than they were meant for."""
        groups = self._replica.coterie.overused_invitations()
        return tuple(SharedInvitationView(each[0].uses, tuple(sorted(one.peer for one in each))) for each in groups)

    def former_members(self) -> tuple[FormerMemberView, ...]:
        """The machines that were removed or left, the last one first."""
        former = sorted(self._replica.members.former.values(), key=lambda each: each.time_ms, reverse=True)
        return tuple(
            FormerMemberView(
                each.member.peer,
                self._replica.members.name_of(each.member.peer),
                each.by,
                rfc3339(each.time_ms),
                each.reason,
            )
            for each in former
        )

    def clock(self) -> ClockView:
        """The clock of this peer: heads, frontier, digest."""
        return replace(clock_view(self._replica), held_up_by=hindrance(self._replica))

    def runs(self, limit: int) -> tuple[RunView, ...]:
        """The newest runs first."""
        runs = self._replica.runs.workflow_runs
        runs = sorted(runs, key=_submitted_ms, reverse=True)[:limit]
        return tuple(self._view(run) for run in runs)

    def run(self, prefix: str) -> RunView:
        """Describes a run. Raises NotFound."""
        return self._view(self._find(prefix))

    async def steps(self, prefix: str, summaries: bool) -> tuple[JobStepsView, ...]:
        """The outcomes of ended jobs' steps, from the peers that have them. Raises NotFound."""
        jobs = await steps_of_run(self._find(prefix), self._replica.runs, self.blobs, self.copies)
        return jobs if summaries else without_summaries(jobs)

    def artifacts(self, prefix: str) -> tuple[ArtifactView, ...]:
        """The artifacts of a run so far. Raises NotFound."""
        return tuple(
            ArtifactView(artifact.name, artifact_number(artifact), artifact.size_bytes, artifact.blob)
            for artifact in self._artifacts(self._find(prefix))
        )

    @asynccontextmanager
    async def artifact(self, prefix: str, name: str) -> AsyncGenerator[AsyncIterator[bytes]]:
        """Reads an artifact, from whichever peer has it. Raises NotFound, TryLater."""
        run = self._find(prefix)
        kept = {artifact.name: artifact for artifact in self._artifacts(run)}
        if name not in kept:
            raise NotFound(f"the run has no artifact {name!r}", names_like(name, kept))
        workers = {claim.author for task in run.specs for claim in run.claims(task)}
        try:
            await self.copies.need((kept[name].blob,), sorted(workers))
        except TryLater:
            gone = GoneFiles(self._replica, self.blobs, self.network)
            raise gone.error(f"the artifact {name}", kept[name].blob, sorted(workers)) from None
        async with aclosing(read_blob(self.blobs, kept[name].blob, 0)) as chunks:
            yield chunks

    def _artifacts(self, run: Run) -> tuple[Artifact, ...]:
        kept = self._replica.runs.artifacts(run)
        return tuple(artifact for artifact in kept if artifact.size_bytes)

    def _view(self, run: Run) -> RunView:
        return run_view(self._replica, run, self.peer.steps, trio.current_time())

    def _find(self, prefix: str) -> Run:
        if (exact := self._replica.runs.get(RunId(prefix))) is not None and exact.submission is not None:
            return exact
        runs = self._replica.runs.find(prefix)
        if len(runs) == 1:
            return runs[0]
        if not runs:
            until_ms = self._replica.log.horizon_ms
            old = f"; those that ended before {rfc3339(until_ms)[:10]} are forgotten" if until_ms else ""
            old = "; older runs are still on their way" if self._replica.log.is_partial else old
            raise NotFound(f"no run {prefix!r}{old}", "see: coterie workflow list")
        shown = ", ".join(run.id for run in runs[:CANDIDATES_SHOWN_MAX])
        raise NotFound(f"{len(runs)} runs begin with {prefix!r}: {shown}", "give more of the id")

    # -- what is wished -------------------------------------------------------------------------------------------

    async def submit(self, request: SubmitRequest, source: Path | None = None) -> RunView:
        """Plans, stores and announces a run; returns once it is durable. Raises InvalidWorkflow, NotAllowed."""
        self._require_submitter()
        tree = None if source is None else await trio.to_thread.run_sync(self.blobs.put_file, source)
        submit = await self.submitter.submission(request, tree)
        require_takers(submit, self._replica)
        return self.run(await self.peer.submit(submit))

    def _require_submitter(self) -> None:
        if not self._replica.local.may("submit"):
            raise NotAllowed("this peer may not submit", "ask an admin for an invitation with the role submit")

    def kept(self, kind: Literal["secrets", "variables"]) -> Values:
        """The values that the user keeps here for runs."""
        return self.values.secrets if kind == "secrets" else self.values.variables

    async def rerun(self, prefix: str, request: RerunRequest) -> RunView:
        """Submits a run again that has ended; returns once the new one is durable. Raises UserError."""
        self._require_submitter()
        if is_for_workers(self._find(prefix)):
            raise UserError("a task for workers cannot be run again", "submit a new one: coterie task submit --help")
        repeater = Repeater(self.key, self._replica, self.blobs, self.copies, self.values)
        submit = await repeater.submission(self._find(prefix), request)
        require_takers(submit, self._replica)
        new = self._find(await self.peer.submit(submit))
        self.copies.want(kept_blobs(new, self._replica.runs), ())  # as of all runs of this machine
        return self._view(new)

    async def cancel(self, prefix: str, reason: str) -> RunView:
        """Records that the run is to be stopped; one that has ended stays as it is. Raises NotFound, NotAllowed."""
        run = self._find(prefix)
        if not self._replica.runs.has_ended(run):
            await self.peer.cancel(run.id, reason)
        return self._view(run)

    async def keep(self, prefix: str, keep: bool) -> KeptRunView:
        """Has all members keep what they have of a run, or no longer. Raises NotFound, NotAllowed."""
        run = self._find(prefix)
        self._require_submitter()
        await self.peer.note(KEPT_RUNS, {run.id: "kept" if keep else ""})
        return KeptRunView(run.id, keep)

    async def approve(self, prefix: str, job: str | None, reject: bool, comment: str) -> RunView:
        """Decides about the jobs that wait for an approval by this peer. Raises UserError."""
        run = self._find(prefix)
        for task in tasks_to_decide(self._replica, run, job):
            await self.peer.decide(run.id, task, reject, comment)
        return self._view(run)

    @property
    def environments(self) -> KeptEnvironments:
        """The rules of the environments that the user keeps here."""
        return KeptEnvironments(self.values.environments, self._replica)

    def invite(
        self, roles: tuple[str, ...], labels: tuple[str, ...], uses: int, valid_s: float, newcomer: str = ""
    ) -> InviteView:
        """A token for newcomers. Raises NotAllowed where this peer is no admin."""
        if not self._replica.local.may("admin"):
            raise NotAllowed("only an admin may invite", "ask an admin to run: coterie invite")
        if (key := self._replica.coterie.inviting_key()) is None:
            raise NotAllowed(
                "the admin that made this machine one could not let it invite others",
                "there, or on the machine of another admin, type: coterie invite",
            )
        if not roles or not set(roles) <= ROLES:
            raise UserError(f"unknown role among {', '.join(roles)}", "roles are " + ", ".join(sorted(ROLES)))
        if len(labels) > LABELS_MAX or not 1 <= uses <= 1_000_000 or not 0 < valid_s <= INVITE_VALID_S_MAX:
            raise UserError("labels, uses or validity are out of bounds", "see: coterie invite --help")
        others = sorted(self.network.connected() & self._replica.members.keys())
        contacts = contacts_of(self.key.peer_id, self.network.addresses(), filter(None, map(self.find_peer, others)))
        terms = Terms(cast(tuple[Role, ...], roles), labels, uses, unix_ms() + int(valid_s * 1000))
        return make_invitation(key, self._replica, terms, contacts, newcomer)

    async def verify(self) -> VerifyView:
        """Checks every stored event again and compares digests."""
        return await verify(self._replica, self.store)

    def metrics(self) -> bytes:
        """The metrics of this daemon, in the text format of Prometheus."""
        replica, metrics = self._replica, self.peer.metrics
        metrics.clock(replica.log.event_count, replica.log.pending_count, len(replica.log.heads))
        metrics.peers(len(replica.members), len(self.network.connected() & replica.members.keys()))
        statuses = [replica.runs.status(run) for run in replica.runs.workflow_runs]
        metrics.runs({status: statuses.count(status) for status in get_args(RunStatus)})
        metrics.workers(self.peer.workers.count(), self._tasks())
        metrics.inbox(self.peer.inbox_depth())
        if self.count_network is not None:
            metrics.network(self.count_network())
        return metrics.exposition()

    def changes(self) -> AbstractContextManager[AsyncIterator[str | None]]:
        """Run ids as they change, None for anything else."""
        return self.peer.changes.watch()

    def stop(self) -> None:
        """Begins a clean exit."""
        self.stopping.set()

    def logs(
        self, prefix: str, job: str, attempt: int | None, offset: int, follow: bool
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """A job's output from whichever peer has it; `attempt` None is the one that counts. Raises NotFound."""
        return self._logs.read(self._find(prefix), job, attempt, offset, follow)

    def has_log(self, prefix: str, job: str) -> bool:
        """Is a job's output on this machine? Raises NotFound."""
        return self._logs.is_here(self._find(prefix), job)

    @property
    def _logs(self) -> RunLogs:
        return RunLogs(self._replica, self.logs_here, self.blobs, self.copies, self.network)


def _submitted_ms(run: Run) -> int:
    return run.origin.submitted_ms if run.origin else 0
