"""One sync of a repository: fetch it, start the runs for everything that changed, and update its record.

A cursor is saved only after its runs have been recorded, and each run has a trigger key. A member that takes over
therefore misses nothing, and repeated work has no effect.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

import structlog
import trio

from coterie.cluster.repository_records import delete_repository, read_notes, save_repository, update_notes
from coterie.forge.repositories.commit_workflows import CommitWorkflows, RunStarter
from coterie.forge.repositories.cursors import SYNCED_KEY, RefChanges, compare_refs
from coterie.forge.repositories.events import build_delete_event, build_push_events
from coterie.forge.repositories.generated_workflows import APPROVAL_JOB
from coterie.forge.repositories.git import GitReadError
from coterie.forge.repositories.job_pushes import JobPushes
from coterie.forge.repositories.names import build_name_prefix
from coterie.forge.repositories.progress import Progress
from coterie.forge.repositories.pull_requests import PullRequestSync
from coterie.forge.repositories.pushers import PusherFinder, Pushers
from coterie.forge.repositories.pushes import Refs, iter_changed_refs, read_commit, read_push, read_refs
from coterie.forge.repositories.releases import sync_releases
from coterie.forge.repositories.subscription import Subscription
from coterie.source.git.changes import NULL_SHA
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import TryLater, UserError
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.repositories import NOTE_CHARS_MAX, PROBLEMS, REPORT_PROBLEMS, Repository, build_topic
from coterie_protocols.workflow.trigger_filters import get_string_at

CONCURRENT_SYNCS_MAX: Final = 4
FETCH_ATTEMPTS_MAX: Final = 3
UNSERVED_KEY: Final = "unserved"
"""The key, among a repository's problems, of the triggers in its workflows that are not served."""
NO_PUSHERS: Final[Pushers] = {}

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
    fetch_error: UserError | None = None
    """Set if this machine could not even fetch the repository, in which case another member should try."""
    problems: dict[str, str] = field(default_factory=dict[str, str])
    """Everything that `coterie repository list` shows, by subject."""
    refs: Refs = field(default_factory=dict[str, str])
    versions: tuple[str, str] = ("", "")
    """The forge's version of the repository at the last two successful syncs."""
    approvals: set[RunId] = field(default_factory=set[RunId])
    registered_from: object = None
    registered_names: set[str] = field(default_factory=set[str])
    workflow_problems: dict[str, str] = field(default_factory=dict[str, str])
    lock: trio.Lock = field(default_factory=trio.Lock)


@dataclass(slots=True)
class RepositorySync:
    """Syncs repositories. `states` holds the result of each repository's last sync, by ID."""

    starter: RunStarter
    states: dict[str, SyncState] = field(default_factory=dict[str, SyncState])
    limit: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(CONCURRENT_SYNCS_MAX))

    @property
    def replica(self) -> Replica:
        return self.starter.peer.replica

    def is_current(self, subscription: Subscription, version: str) -> bool:
        """Return whether a sync at the forge's `version` would do nothing.

        A push in the same second as a sync may not change the version, so this takes two syncs at that version.
        """
        state = self.states.get(subscription.repository.id)
        if state is None or not version or state.versions != (version, version):
            return False
        state.subscription, state.at_ms = self.track_renames(subscription), unix_ms()
        return not self.has_decision(state) and self._is_registered(state)

    def has_decision(self, state: SyncState) -> bool:
        """Return whether someone has approved or rejected a pull request that the last sync left waiting."""
        runs = self.replica.runs
        return any(
            run is None or runs.has_ended(run) or runs.get_approval(run, APPROVAL_JOB) is not None
            for run in map(runs.get, state.approvals)
        )

    async def sync(
        self,
        subscription: Subscription,
        *,
        version: str = "",
        is_leader: bool = True,
        pushers: Pushers = NO_PUSHERS,
    ) -> SyncState:
        """Sync a repository, after any sync already in progress. An error becomes the state's `problem`.

        Unless `is_leader` is true, only start runs, and leave the record and the registrations unchanged. `pushers` are
        those that a webhook reported.
        """
        state = self.states.setdefault(subscription.repository.id, SyncState(subscription))
        async with state.lock, self.limit:
            progress, state.subscription = Progress(), self.track_renames(subscription)
            with progress.isolate():
                await self._sync(state, progress, is_leader, pushers)
            problem = format_with_hint(progress.errors[0]) if progress.errors else ""
            if problem and problem != state.problem:
                log.warning("cannot sync repository", repository=subscription.repository.name, reason=problem)
            state.problem, state.at_ms, state.approvals = problem, unix_ms(), progress.approvals
            state.versions = state.versions[1], "" if problem else version
            state.problems = {"poll": problem, **state.workflow_problems, **progress.notices}
            if is_leader:
                await self.publish_problems(subscription.repository, state.problems)
        return state

    def track_renames(self, subscription: Subscription) -> Subscription:
        """Add the repository's former names, under which its earlier runs are numbered."""
        repository = subscription.repository
        recorded = self.replica.coterie.repositories.get(repository.id)
        if recorded is None or subscription.api is None:
            return subscription
        names = [
            name for name in dict.fromkeys((recorded.name, *recorded.former_names.split())) if name != repository.name
        ]
        while len(" ".join(names)) > NOTE_CHARS_MAX:
            names.pop()
        return replace(subscription, repository=replace(repository, former_names=" ".join(names)))

    async def _sync(self, state: SyncState, progress: Progress, is_leader: bool, pushers: Pushers) -> None:
        subscription, peer = state.subscription, self.starter.peer
        repository, previous_refs = subscription.repository, None if state.problem or not state.at_ms else state.refs
        if subscription.is_removed():
            return  # it was removed while this sync waited
        if is_leader:
            await self.record(repository)
        try:
            state.fetch_error = None
            cursors, workflows, state.refs = await self._fetch(subscription)
        except GitReadError as error:
            state.fetch_error = error
            raise
        progress.notices["token"] = subscription.notice
        job_pushes = JobPushes(peer, repository.id)
        finder = PusherFinder(subscription.api, repository.full_name, dict(pushers)) if subscription.api else None
        if state.refs != previous_refs or subscription.requires_tags:  # discovery also moves the cursors
            changes = compare_refs(cursors, state.refs, subscription.allow, repository.name, repository.default_branch)
            progress.cursors |= changes.cursors
            for ref in filter(subscription.allows, iter_changed_refs(changes.before, changes.after)):
                del progress.cursors[ref]
                with progress.isolate():
                    await _handle_ref(workflows, ref, changes, job_pushes, finder)
                    progress.cursors[ref] = changes.cursors[ref]
        if finder is not None and subscription.pull_requests:
            with progress.isolate():
                await PullRequestSync(workflows, finder.api, finder, state.refs, job_pushes, progress).run(cursors)
            with progress.isolate():
                await sync_releases(workflows, finder.api, cursors, state.refs, job_pushes, progress)
        if is_leader:
            with progress.isolate():
                await self._register(state, workflows, cursors)
        advanced = {key: value for key, value in progress.cursors.items() if cursors.get(key, "") != value}
        if subscription.cursors.read() == cursors:  # otherwise another member has saved newer ones
            if advanced:
                synced = {} if progress.errors else {SYNCED_KEY: str(peer.replica.log.lamport)}
                await subscription.cursors.update(advanced | synced)
            if not progress.errors and self._may_publish:
                await job_pushes.save()

    async def _fetch(self, subscription: Subscription) -> tuple[Mapping[str, str], CommitWorkflows, Refs]:
        """Return the cursors and refs that are at least as new. Older refs would look like a force push."""
        for _ in range(FETCH_ATTEMPTS_MAX):
            cursors = subscription.cursors.read()
            git = await subscription.fetch(())
            refs = await read_refs(git)
            if subscription.cursors.read() == cursors:
                synced = cursors.get(SYNCED_KEY, "")
                workflows = CommitWorkflows(self.starter, subscription, git, int(synced) if synced.isdecimal() else 0)
                return cursors, workflows, refs
        raise TryLater("another member is syncing the repository")

    def _describe_source(self, state: SyncState) -> object:
        """Return a value that changes whenever the repository's workflows have to be registered again."""
        subscription = state.subscription
        head = state.refs.get(subscription.default_ref)
        return subscription.repository, subscription.served_events, head, self.starter.registry.values_revision

    def _is_registered(self, state: SyncState) -> bool:
        replica, registrations = self.replica, self.replica.coterie.registrations
        is_taken_over = state.subscription.repository.is_shared and any(
            name in registrations and registrations[name].header.author != replica.me for name in state.registered_names
        )
        return state.registered_from == self._describe_source(state) and not is_taken_over

    def _has_registrations(self, state: SyncState) -> bool:
        prefix = build_name_prefix(state.subscription.repository)
        return any(name.startswith(prefix) for name in self.replica.coterie.registrations)

    async def _register(self, state: SyncState, workflows: CommitWorkflows, cursors: Mapping[str, str]) -> None:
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
            state.registered_names, registration_errors = await workflows.register(head)
            errors = registration_errors | errors
        state.workflow_problems = {**errors, UNSERVED_KEY: " ".join(sorted(unserved))}
        state.registered_from = source

    @property
    def _may_publish(self) -> bool:
        replica = self.replica
        return replica.coterie.repositories.is_poller(replica.me)

    async def record(self, repository: Repository) -> None:
        """Update a repository's record, and unregister the workflows of an earlier name. May raise UserError."""
        recorded = self.replica.coterie.repositories.get(repository.id)
        if recorded is not None and build_name_prefix(recorded) != build_name_prefix(repository):
            await self.unregister(recorded)
        if recorded != repository and self._may_publish:
            await save_repository(self.starter.peer, repository)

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
        peer, topic = self.starter.peer, build_topic(repository.id, PROBLEMS)
        if not self._may_publish or peer.replica.coterie.repositories.get(repository.id) is None:
            return
        notes = {key[:NOTE_CHARS_MAX]: text for key, text in problems.items()}
        try:
            await update_notes(peer, topic, dict.fromkeys(read_notes(peer, topic), "") | notes)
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
                await delete_repository(self.starter.peer, repository.id, (PROBLEMS, REPORT_PROBLEMS, *subjects))


async def _handle_ref(
    workflows: CommitWorkflows, ref: str, changes: RefChanges, job_pushes: JobPushes, finder: PusherFinder | None
) -> None:
    """Start the runs for a ref that was created, moved or deleted. Raise UserError on failure."""
    subscription, git = workflows.subscription, workflows.git
    before = changes.before.get(ref, NULL_SHA)
    after = job_pushes.rewind(ref, before, changes.after.get(ref, NULL_SHA))
    is_deleted, head = not after.strip("0"), changes.after.get(subscription.default_ref, "")
    if after == before or (is_deleted and (before == NULL_SHA or not head)):
        return
    if is_deleted:
        events = [build_delete_event(ref, before, subscription.default_ref, head)]
    else:
        push = await read_push(git, ref, changes.before, {ref: after})
        default_branch = subscription.repository.default_branch
        events = await build_push_events(git, push, is_new=before == NULL_SHA, default_branch=default_branch)
    for event in events:
        if not await workflows.select(event):
            continue
        if finder is None:  # only a forge knows who pushed
            actor = get_string_at(await read_commit(git, event.commit), "author", "name")
        else:
            actor = await finder.find(ref, before, NULL_SHA if is_deleted else after)
        await workflows.handle(replace(event, actor=actor))
