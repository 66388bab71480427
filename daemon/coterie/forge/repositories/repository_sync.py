"""One sync of a repository: fetch it, start the runs for everything that changed, and update its record.

A cursor is saved with or after its runs, so a member that takes over misses nothing. `recorder` keeps members from
repeating or reordering each other's work.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from math import inf
from typing import Final

import structlog
import trio

from coterie.cluster.deleted_workflows import DELETED_WORKFLOWS, record_deleted_workflows
from coterie.cluster.repository_records import delete_repository, read_notes, save_repository, update_notes
from coterie.cluster.runs.fork_requests import get_decision_to_act_on
from coterie.cluster.secrets.repository_owners import record_owner
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import is_temporary
from coterie.forge.events.job_pushes import JobPushes, OpenRecords
from coterie.forge.events.pull_request_memory import PullRequestMemory
from coterie.forge.events.pull_requests import PullRequestSync
from coterie.forge.events.pushers import PusherFinder, Pushers
from coterie.forge.events.pushes import Refs, read_refs
from coterie.forge.events.reasons import REASONS, RECORDS_MAX, ReasonCollector, ReasonRecord, publish_record
from coterie.forge.events.refs import RefSync
from coterie.forge.events.releases import sync_releases
from coterie.forge.repositories.commit_workflows import CommitWorkflows, RunStarter
from coterie.forge.repositories.cursors import CursorSnapshot, compare_refs, list_recorded_refs
from coterie.forge.repositories.forge_queries import Document
from coterie.forge.repositories.git import GitReadError
from coterie.forge.repositories.host_outages import HostOutages
from coterie.forge.repositories.names import build_name_prefix
from coterie.forge.repositories.progress import Progress
from coterie.forge.repositories.recorder import ChangeRecorder, PollMemory
from coterie.forge.repositories.subscription import Subscription
from coterie.system.disk import DiskFailed
from coterie.system.error_boundaries import contain_errors
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import NotAllowed, UserError
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.repositories import NOTE_CHARS_MAX, PROBLEMS, REPORT_PROBLEMS, Repository, build_topic

CONCURRENT_SYNCS_MAX: Final = 4
POLLS_PER_SYNC_MAX: Final = 20
"""How often one sync polls again for changes that it had to leave behind. The next sync continues with the rest."""
CONFIRMATION_CHECKS_MAX: Final = 50
CONFIRMATION_CHECK_INTERVAL_S: Final = 0.1
UNSERVED_KEY: Final = "unserved"
"""The key, among a repository's problems, of the triggers in its workflows that are not served."""
NO_PUSHERS: Final[Pushers] = {}
CommentServer = Callable[[Repository, GitHubApi, Mapping[int, Document | None], ChangeRecorder], Awaitable[str]]
"""Executes the commands in the comments on the given pull requests, and returns any problem."""

log = structlog.get_logger(__name__)


def format_with_hint(error: UserError) -> str:
    """Format an error's message together with its hint."""
    return f"{error.message} ({error.hint})" if error.hint else error.message


@dataclass(slots=True)
class SyncState:
    """What this machine knows from its last sync of a repository. `problem` is the error if it has to be retried."""

    subscription: Subscription
    at_ms: int = 0
    problem: str = ""
    is_complete: bool = False
    """Whether it has recorded every change that the forge showed."""
    fetch_error: UserError | None = None
    """Set if the host failed to answer this machine, in which case another member should try."""
    problems: dict[str, str] = field(default_factory=dict[str, str])
    """Everything that `coterie repository list` shows, by subject."""
    refs: Refs = field(default_factory=dict[str, str])
    version: str = ""
    """The forge's version of the repository at the last complete sync."""
    version_seen_at: float = 0.0
    settled: CursorSnapshot | None = None
    """The cursors after a sync that no replica of the forge can have answered from before `version`."""
    compared_at: float = field(default_factory=trio.current_time)
    """When the repository was last compared in full, regardless of its version."""
    releases_checked_at: float = -inf
    compared: object = None
    """The refs and cursors that were last found to agree."""
    memory: PollMemory = field(default_factory=PollMemory)
    pulls: PullRequestMemory = field(default_factory=PullRequestMemory)
    outages: HostOutages = field(default_factory=HostOutages)
    open_records: OpenRecords = field(default_factory=OpenRecords)
    approvals: set[RunId] = field(default_factory=set[RunId])
    reasons: set[ReasonRecord] = field(default_factory=set[ReasonRecord])
    """Those of the last poll, without their time. A held pull request has the same at every poll."""
    registered_from: object = None
    registered_names: set[str] = field(default_factory=set[str])
    workflow_problems: dict[str, str] = field(default_factory=dict[str, str])
    lock: trio.Lock = field(default_factory=trio.Lock)
    progress_at: float = -inf
    """When a poll last began or ended, or infinity while one waits for the syncs of other repositories."""


@dataclass(slots=True)
class RepositorySync:
    """Syncs repositories. `states` holds the result of each repository's last sync, by ID.

    `lag_s` is how old the answers of a host may be.
    """

    starter: RunStarter
    lag_s: float
    states: dict[str, SyncState] = field(default_factory=dict[str, SyncState])
    limit: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(CONCURRENT_SYNCS_MAX))
    serve_comments: CommentServer | None = None
    _turn_began_at: float = -inf

    @property
    def replica(self) -> ReplicaQueries:
        return self.starter.node

    def is_current(self, subscription: Subscription, version: str) -> bool:
        """Return whether a sync at the forge's `version` would do nothing.

        A push in the same second as a sync may not change the version, so this takes two syncs at that version.
        """
        state = self.states.get(subscription.repository.id)
        if state is None or not version or state.version != version:
            return False
        if state.settled != subscription.cursors.take_snapshot():
            return False
        if state.open_records.list_overdue(self.starter.node, subscription.repository.id):
            return False
        state.subscription, state.at_ms = self.track_renames(subscription), unix_ms()
        return not self.has_decision(state) and self._is_registered(state)

    def has_decision(self, state: SyncState) -> bool:
        """Return whether someone has approved or rejected a pull request that the last sync left waiting."""
        requests = map(self.replica.runs.get, state.approvals)
        return any(run is None or get_decision_to_act_on(run, self.replica) != "pending" for run in requests)

    async def sync(
        self,
        subscription: Subscription,
        *,
        version: str = "",
        is_leader: bool = True,
        pushers: Pushers = NO_PUSHERS,
    ) -> SyncState:
        """Sync a repository, after any sync already in progress. An error becomes the state's `problem`.

        Unless `is_leader` is true, leave the record unchanged, and also the registrations unless the runs need a new
        one. `pushers` are those that a webhook reported.
        """
        state = self.states.setdefault(subscription.repository.id, SyncState(subscription))
        for _ in range(POLLS_PER_SYNC_MAX):
            async with state.lock, self._take_turn(state):
                state.subscription = self.track_renames(subscription)
                repeat_at = await self._poll(state, version, is_leader, pushers)
            if repeat_at == inf or self.states.get(subscription.repository.id) is not state:
                break
            await trio.sleep_until(repeat_at)
        return state

    @asynccontextmanager
    async def _take_turn(self, state: SyncState) -> AsyncGenerator[None]:
        state.progress_at = inf
        try:
            async with self.limit:
                state.progress_at = self._turn_began_at = trio.current_time()
                yield
        finally:
            state.progress_at = trio.current_time()

    def get_progress_time(self, repository: Repository) -> float:
        """Return when a repository's sync last advanced. While it waits for its turn, any other sync counts."""
        state = self.states.get(repository.id)
        if state is None:
            return -inf
        return self._turn_began_at if state.progress_at == inf else state.progress_at

    async def _poll(self, state: SyncState, version: str, is_leader: bool, pushers: Pushers) -> float:
        """Read the repository once. Return when to do so again for the changes that remain, or infinity."""
        subscription, progress = state.subscription, Progress()
        lag_s = 0.0 if subscription.repository.host_type == "directory" else self.lag_s
        recorder = ChangeRecorder(self.starter.automatic, subscription.cursors, state.memory, lag_s)
        began_ms = self.starter.node.now().wall_ms
        with progress.isolate():
            await self._sync(state, recorder, progress, is_leader, pushers)
        await self._publish_reasons(state, progress.reasons, recorder.snapshot, began_ms)
        local_errors = (error for error in progress.errors if is_temporary(error) or isinstance(error, DiskFailed))
        state.fetch_error = state.fetch_error or next(local_errors, None)
        problem = format_with_hint(progress.errors[0]) if progress.errors else ""
        if problem and problem != state.problem:
            log.warning("cannot sync repository", repository=subscription.repository.name, reason=problem)
        state.problem, state.at_ms, state.approvals = problem, unix_ms(), progress.approvals
        is_complete = state.is_complete = not problem and not recorder.is_incomplete and recorder.repeat_at == inf
        if is_complete:
            state.outages.forget_short()
        is_settled = is_complete and state.version == version and recorder.read_at >= state.version_seen_at + lag_s
        if state.version != version or not is_complete:
            state.version, state.version_seen_at = version if is_complete else "", recorder.read_at
        state.settled = recorder.snapshot if is_settled else None
        state.problems = {"poll": problem, **state.workflow_problems, **progress.notices}
        if is_leader:
            await self.publish_problems(subscription.repository, state.problems)
        return inf if problem else recorder.repeat_at

    async def _publish_reasons(
        self, state: SyncState, reasons: ReasonCollector, before: CursorSnapshot, time_ms: int
    ) -> None:
        """Record why workflows did not start. A failure loses only the explanation, and is not retried."""
        node, repository = self.starter.node, state.subscription.repository
        if not self._may_publish or node.coterie.repositories.get(repository.id) is None:
            return
        try:
            with contain_errors():
                records = list(reasons.build_records(before, state.subscription.cursors))
                fresh, state.reasons = [item for item in records if item not in state.reasons], set(records)
                for record in fresh[:RECORDS_MAX]:
                    await publish_record(node, repository.id, replace(record, time_ms=time_ms))
        except UserError as error:
            log.warning("cannot record why workflows did not start", repository=repository.name, reason=error.message)

    async def wait_for_confirmation(self, repository: Repository, ref: str, commit: str) -> None:
        """Give the voters time to settle the push of a commit. A run that builds on a losing transition is lost too.

        Return in any case, because schedules and dispatches must also start without a quorum.
        """
        for _ in range(CONFIRMATION_CHECKS_MAX):  # the change feed reports only the confirmations that affect a run
            order = self.replica.transitions.locate_commit(repository.cursor_topic, ref, commit)
            if order is None or not order.awaited:
                return
            await trio.sleep(CONFIRMATION_CHECK_INTERVAL_S)

    def track_renames(self, subscription: Subscription) -> Subscription:
        """Add the repository's former names, under which its earlier runs are numbered."""
        repository = subscription.repository
        recorded = self.replica.coterie.repositories.get_last_known(repository.id)
        if recorded is None or subscription.api is None:
            return subscription
        names = [
            name for name in dict.fromkeys((recorded.name, *recorded.former_names.split())) if name != repository.name
        ]
        while len(" ".join(names)) > NOTE_CHARS_MAX:
            names.pop()
        return replace(subscription, repository=replace(repository, former_names=" ".join(names)))

    async def _sync(
        self, state: SyncState, recorder: ChangeRecorder, progress: Progress, is_leader: bool, pushers: Pushers
    ) -> None:
        subscription, cursors = state.subscription, recorder.snapshot.values
        repository = subscription.repository
        if subscription.is_removed():
            return
        self.replica.members.require_no_hold()  # no cursor moves, so the first sync after the hold finds every change
        if repository.is_shared and not self._may_publish:  # no member would accept its cursors
            raise NotAllowed(
                f"this machine cannot start the runs of {repository.name}, so they wait for the next poll",
                "give it the role `submit`, and `work` or `admin`",
            )
        if is_leader:
            await self.record(await subscription.identify_owner())
        overdue = state.open_records.list_overdue(self.starter.node, repository.id)
        try:
            state.fetch_error = None
            git = await subscription.fetch(())
            state.refs = await read_refs(git)
        except GitReadError as error:
            state.fetch_error = error
            raise
        if recorder.snapshot.heads is None and subscription.cursors.take_snapshot() != recorder.snapshot:
            recorder.repeat_at = -inf  # without transitions, nothing would stop the runs of an outdated poll
            return
        progress.notices["token"] = subscription.notice
        if not state.refs and list_recorded_refs(cursors) and not recorder.confirm_absence("refs"):
            return  # otherwise every ref would count as a new push when it returns
        synced = recorder.snapshot.synced
        workflows = CommitWorkflows(self.starter, subscription, git, synced, state.outages, progress.reasons)
        job_pushes, logins = (
            JobPushes(self.starter.node, repository.id, overdue),
            {key: item.login for key, item in pushers.items()},
        )
        ids = {item.login: item.user_id for item in pushers.values()}
        finder = PusherFinder(subscription.api, repository.full_name, logins, ids=ids) if subscription.api else None

        async def register_first(head: str) -> None:
            # A trigger counts only from its registration on. Without transitions, the member that starts a workflow
            # also cannot tell that the registration is outdated. In all other cases, the runs should not have to wait.
            if (is_leader and recorder.snapshot.heads is None) or await workflows.adds_automatic_trigger(head):
                await self._register(state, workflows, cursors, finder)

        inputs = state.refs, cursors, subscription.allow, repository.name, repository.default_branch
        if state.compared != inputs:
            changes = compare_refs(cursors, state.refs, subscription.allow, repository.name, repository.default_branch)
            state.compared = None if changes.cursors else inputs
            await RefSync(workflows, recorder, job_pushes, finder, progress, register_first).run(changes, pushers)
        if finder is not None and subscription.pull_requests:
            pulls = PullRequestSync(
                workflows, finder.api, finder, state.refs, job_pushes, progress, recorder, state.pulls
            )
            with progress.isolate():
                await pulls.run()
            with progress.isolate():
                if is_leader and self.serve_comments is not None:
                    progress.notices["comments"] = await self.serve_comments(
                        repository, finder.api, pulls.listed, recorder
                    )
            with progress.isolate():
                await sync_releases(workflows, finder.api, state.refs, job_pushes, recorder)
        with progress.isolate():
            await recorder.finish(has_errors=bool(progress.errors))
        if is_leader and subscription.default_ref not in recorder.deferred and not recorder.is_outdated:
            with progress.isolate():
                await self._register(state, workflows, cursors, finder)
        if not progress.errors and not recorder.is_outdated and self._may_publish:
            await job_pushes.save(is_complete=recorder.repeat_at == inf, has_read_all=not recorder.is_incomplete)

    def _describe_source(self, state: SyncState) -> object:
        """Return a value that changes whenever the repository's workflows have to be registered again."""
        subscription = state.subscription
        head = state.refs.get(subscription.default_ref)
        revision = self.starter.registry.values_revision
        return subscription.repository, subscription.served_events, subscription.read_modes(), head, revision

    def _is_registered(self, state: SyncState) -> bool:
        replica, registrations = self.replica, self.replica.coterie.registrations
        is_taken_over = state.subscription.repository.is_shared and any(
            name in registrations and registrations[name].header.author != replica.me for name in state.registered_names
        )
        return state.registered_from == self._describe_source(state) and not is_taken_over

    def _has_registrations(self, state: SyncState) -> bool:
        prefix = build_name_prefix(state.subscription.repository)
        return any(name.startswith(prefix) for name in self.replica.coterie.registrations)

    async def _register(
        self, state: SyncState, workflows: CommitWorkflows, cursors: Mapping[str, str], finder: PusherFinder | None
    ) -> None:
        if self._is_registered(state):
            return
        subscription, source = state.subscription, self._describe_source(state)
        is_watched, ref = not subscription.repository.is_shared, subscription.default_ref
        head = state.refs.get(ref) if is_watched or subscription.allows(ref) else None
        errors, unserved = await workflows.inspect(head) if head else ({}, set[str]())
        if head is None:
            await self.unregister(subscription.repository)
        elif not is_watched or state.at_ms or cursors.get(ref) != head or not self._has_registrations(state):
            # A watched repository's registrations are never pruned from the clock, so a restart must not repeat them.
            before = cursors.get(ref, "")
            seen_at = -inf if before == head else inf  # the poll that recorded the push has waited for its entry
            find_pusher = partial(finder.find_account, ref, before, head, seen_at) if finder else None
            state.registered_names, registration_errors = await workflows.register(head, find_pusher)
            self.replica.members.require_no_hold()  # unlike the other errors, this needs no new commit to go away
            errors = registration_errors | errors
        if head and self._may_publish:
            repository, files = subscription.repository, await workflows.read_files(head)
            await record_deleted_workflows(self.starter.node, repository, build_name_prefix(repository), files)
        state.workflow_problems = {**errors, UNSERVED_KEY: " ".join(sorted(unserved))}
        state.registered_from = source

    @property
    def _may_publish(self) -> bool:
        replica = self.replica
        return replica.coterie.repositories.is_poller(replica.me)

    async def record(self, repository: Repository, *, sets_options: bool = False) -> None:
        """Update a repository's record, and unregister the workflows of an earlier name. May raise UserError.

        A poll leaves the options as they are, because a user may have changed them since it began.
        """
        recorded = self.replica.coterie.repositories.get(repository.id)
        if recorded is not None and not repository.owner:
            repository = replace(repository, owner=recorded.owner)
        if recorded is not None and not sets_options:
            repository = repository.with_options_of(recorded)
        if recorded is not None and build_name_prefix(recorded) != build_name_prefix(repository):
            await self.unregister(recorded)
        if not self._may_publish:
            return
        # The owners come first. After a crash in between, the new owner would otherwise pass for the only one.
        for version in filter(None, (recorded, repository)):
            await record_owner(self.starter.node, version)
        if recorded != repository:
            await save_repository(self.starter.node, repository)

    async def unregister(self, repository: Repository) -> None:
        """Unregister all workflows of a repository. Raise UserError on failure."""
        prefix = build_name_prefix(repository)
        await self.starter.registry.unregister_stale(prefix, (), shared=repository.is_shared)

    async def suspend(self, repository: Repository) -> None:
        """End a repository's schedules until its next sync. Raise UserError on failure."""
        self.states.pop(repository.id, None)
        await self.unregister(repository)

    async def publish_problems(self, repository: Repository, problems: Mapping[str, str]) -> None:
        """Replace the problems that all members list for a repository."""
        node, topic = self.starter.node, build_topic(repository.id, PROBLEMS)
        if not self._may_publish or node.coterie.repositories.get(repository.id) is None:
            return
        notes = {key[:NOTE_CHARS_MAX]: text for key, text in problems.items()}
        try:
            await update_notes(node, topic, dict.fromkeys(read_notes(node, topic), "") | notes)
        except UserError as error:  # the next poll tries again
            log.warning("cannot publish repository problems", repository=repository.name, reason=error.message)

    async def remove(self, repository: Repository, subjects: Iterable[str] = ()) -> None:
        """Unregister a repository's workflows, and delete its record and its notes about `subjects`.

        Raise UserError on failure.
        """
        state = self.states.pop(repository.id, None)
        async with state.lock if state else trio.Lock():
            await self.unregister(repository)
            if self._may_publish:
                topics = (PROBLEMS, REPORT_PROBLEMS, DELETED_WORKFLOWS, REASONS, *subjects)
                await delete_repository(self.starter.node, repository.id, topics)
