"""Polling of the added repositories. One member with access polls each, and another takes over if it fails.

Each member with access says so in a note, which holds its error instead while it cannot reach the repository. The
leader is the nearest healthy online member. Distance is measured from the repository's owner, so that one member
polls all of an owner's repositories and can ask about them together. Only those whose version has changed are
synced, and one at a time is compared in full, in case a change has left its version as it was.
"""

import hashlib
from collections.abc import Callable, Collection, Container, Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any, Final

import structlog
import trio

from coterie.cluster.repository_records import read_notes, update_notes
from coterie.cluster.workflow_modes import acknowledge_modes
from coterie.forge.client.responses import RateLimited, is_access_error
from coterie.forge.events.absences import Absences
from coterie.forge.events.pushers import Pushers
from coterie.forge.events.releases import have_releases_changed
from coterie.forge.hosts import is_public_host, parse_host
from coterie.forge.repositories.access import RepositoryAccess
from coterie.forge.repositories.forge_queries import BatchLimit, fetch_statuses
from coterie.forge.repositories.repository_sync import NO_PUSHERS, RepositorySync, SyncState, format_with_hint
from coterie.forge.repositories.subscription import Subscription
from coterie.forge.sync.added import AddedRepositories, RepositoryGone
from coterie.forge.sync.added_list import AddedEntry
from coterie.forge.sync.owner_activity import OwnerActivity
from coterie.node.interface import Node
from coterie.system.changes import Watcher
from coterie.system.error_boundaries import contain_errors
from coterie_protocols.clock.ops import RunId
from coterie_protocols.dialects import DIALECTS
from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.claims.assignment import rank
from coterie_protocols.scheduling.repositories import Repository, build_topic
from coterie_protocols.scheduling.triggers.workflow_starter import SYNC_GRACE_PERIOD_S

POLLERS: Final = "pollers"
REPORTERS: Final = "reporters"
"""The subject of the topic in which the members that report commit statuses record their state."""
READY: Final = "ready"
PUBLIC_HOST_INTERVAL_S: Final = 15.0
"""The shortest default interval for hosts such as github.com, which limit requests."""
RECOVERY_INTERVAL_S: Final = 60.0
"""How often a member that handed a repository over checks whether it can reach it again, while another one can."""
ELECTION_INTERVAL_S: Final = 2.0
"""How often leadership is checked. A member can go offline without any event."""
STARTUP_ELECTION_INTERVAL_S: Final = 0.25
"""The same right after a start, when the other members already leave the polling to this machine."""
HANDOVER_S: Final = 1.0
"""How long the previous leader has to record a sync that it began before it saw this machine return."""
STALL_S: Final = 30.0
"""How long a poll may take before another member takes over. The poll continues, because it may only be large."""
STALL_PROBLEM: Final = (
    f"a poll has not finished after {STALL_S:g} s (the host may be slow, or limit the rate of requests)"
)
TICK_S_MIN: Final = 0.05
COMPARISON_INTERVAL_S: Final = 1800.0
"""How often a repository is synced although its version is unchanged. Each poll of an owner does that for only one."""
RELEASE_CHECKS_PER_POLL_MAX: Final = 3
"""How many repositories of an owner are asked for their releases, if the version does not cover them."""

Target = tuple[Repository, AddedEntry]

log = structlog.get_logger(__name__)


def read_pollers(node: Node, repository: Repository) -> dict[PeerId, str]:
    """Return the members that have access to a repository, each with READY or its error."""
    notes = read_notes(node, build_topic(repository.id, POLLERS))
    is_poller = node.coterie.repositories.is_poller
    return {PeerId(member): text for member, text in notes.items() if is_poller(PeerId(member))}


def elect_leader(node: Node, repository: Repository, excluded: Container[str] = ()) -> PeerId | None:
    """Return the member that polls a repository, or None if no member with access is online and not `excluded`."""
    pollers = read_pollers(node, repository)
    online = [member for member in pollers if member not in excluded and node.members.is_online(member)]
    candidates = [member for member in online if pollers[member] == READY] or online
    ranking = rank(hashlib.sha256(repository.hosted_owner.encode()).digest(), candidates)
    if repository.comment_commands.isdecimal():  # only a member that may vouch can execute them
        ranking.sort(key=node.members.may_vouch, reverse=True)
    return node.capacity.fitness.elect(ranking) if ranking else None


def describe_presence(node: Node) -> object:
    """Return the inputs of elections that can change without an event."""
    resumed_at = node.local.get_resume_time(now := node.now())
    pause = resumed_at, resumed_at > now.monotonic - SYNC_GRACE_PERIOD_S
    online = {member: node.capacity.fitness.is_fit(member) for member in node.members.online}
    return online, node.members.outdated, node.finality.missing_voters, pause


@dataclass(slots=True)
class AddedPoller:
    """Implements `Poller`. `forge_interval_s` is None unless the user chose an interval for forges."""

    added: AddedRepositories
    sync: RepositorySync
    interval_s: float
    forge_interval_s: float | None = None
    _next_at: dict[str, float] = field(default_factory=dict[str, float])
    _urgent_at: dict[str, float] = field(default_factory=dict[str, float])
    """When to poll again instead, if this machine becomes the leader or no other member can poll."""
    _busy: dict[str, float] = field(default_factory=dict[str, float])
    """When each poll in progress became due."""
    _absences: Absences = field(default_factory=Absences)
    _activities: dict[tuple[str, str, str], OwnerActivity] = field(default_factory=dict)
    """By host, owner and digest of the token."""
    _batch_limits: dict[tuple[str, str, str], BatchLimit] = field(default_factory=dict)
    _started_at: float = -inf
    _heard_at: dict[PeerId, float] = field(default_factory=dict[PeerId, float])
    """When each other poller's first announcement since the start was noticed."""
    _changes: Watcher[RunId | None] = field(default_factory=Watcher[RunId | None])

    def is_leader(self, repository: Repository) -> bool:
        """Return whether this machine polls a repository.

        After a start or a pause, it first waits for the cursors that another member may have saved in the meantime.
        """
        node = self.added.node
        others = read_pollers(node, repository).keys() - {node.me}
        grace_began_at = trio.current_time() - SYNC_GRACE_PERIOD_S
        # After a pause, the announcements that arrive first may be as old as the pause.
        if others and node.local.get_resume_time(node.now()) > grace_began_at:
            return False
        if self._started_at > grace_began_at and not self._has_cursors_of(others):
            return False
        return elect_leader(node, repository) == node.me

    def _has_cursors_of(self, pollers: Collection[PeerId]) -> bool:
        """Return whether the pollers have had time to hand over, and this machine has all that they have announced."""
        node, now = self.added.node, trio.current_time()
        for poller in pollers:
            if node.members.get_heads(poller):
                self._heard_at.setdefault(poller, now)
        return all(
            self._heard_at.get(poller, inf) + HANDOVER_S <= now
            and node.members.is_online(poller)
            and node.log.has_events(node.members.get_heads(poller))
            and not node.log.is_partial
            for poller in pollers
        )

    def find_leader(self, repository: Repository) -> PeerId | None:
        return elect_leader(self.added.node, repository)

    async def subscribe(self, repository: Repository) -> Subscription | None:
        entry = self.added.find_entry(repository)
        return await self.added.subscribe(repository, entry) if entry else None

    async def find_access(self, repository: Repository) -> RepositoryAccess | None:
        return await self.added.find_access(repository)

    async def handle_delivery(self, described: Mapping[str, Any], pushers: Pushers) -> None:
        names = str(described.get("id")), described.get("full_name")
        for repository in self.sync.replica.coterie.repositories:
            if (repository.host_id, repository.full_name) == names and (entry := self.added.find_entry(repository)):
                await self.sync_one(repository, entry, pushers=pushers)

    async def run(self) -> None:
        """Poll the repositories that this machine leads, until cancelled."""
        node = self.added.node
        self._busy.clear()  # a restart has cancelled those polls
        self._started_at = trio.current_time() if any(node.coterie.repositories) else -inf
        targets: list[Target] = []
        listed_at: object = None
        is_woken = True
        async with trio.open_nursery() as nursery:
            with node.changes.watch() as self._changes:
                while True:
                    inputs = node.log.fingerprint, describe_presence(node), [*self.added.entries], [*self.sync.states]
                    is_starting = trio.current_time() < self._started_at + SYNC_GRACE_PERIOD_S
                    try:
                        if self._busy or is_starting or inputs != listed_at:  # the first two depend on the time
                            targets, is_woken = await self.list_targets(), True
                            listed_at = None if is_starting else inputs
                        interval_s = STARTUP_ELECTION_INTERVAL_S if is_starting else ELECTION_INTERVAL_S
                        deadline = trio.current_time() + interval_s if targets else inf
                    except UserError as error:
                        log.warning("cannot update the list of pollers", reason=error.message)
                        targets, listed_at, is_woken = [], None, True
                        deadline = trio.current_time() + ELECTION_INTERVAL_S
                    if is_woken or min(self._next_at.values(), default=inf) <= trio.current_time():
                        for batch in self._take_due(targets):
                            nursery.start_soon(self.poll, batch, self._schedule)
                    await trio.sleep(TICK_S_MIN)
                    with trio.move_on_at(min((deadline, *self._next_at.values()))) as timeout:
                        async for change in self._changes:
                            if change is None or any(change in item.approvals for item in self.sync.states.values()):
                                break
                    is_woken = not timeout.cancelled_caught

    async def list_targets(self) -> list[Target]:
        """Return the repositories that this machine may access, and publish that it may."""
        node = self.added.node
        repositories = node.coterie.repositories
        self.added.shared.refresh()
        for id_, state in tuple(self.sync.states.items()):
            if state.subscription.repository.mode == "added" and repositories.get(id_) is None:
                await self.sync.remove(state.subscription.repository)  # a sync may have raced with the removal
        targets: list[Target] = []
        for repository in repositories if repositories.is_poller(node.me) else ():
            entry = self.added.find_entry(repository)
            status = read_pollers(self.added.node, repository).get(node.me)
            if (status is None) != (entry is None):
                await self.publish(repository, READY if entry else "")
                if entry is None:
                    self.sync.states.pop(repository.id, None)  # it holds the token
            elif status == READY and self._is_stalled(repository):
                await self.publish(repository, STALL_PROBLEM)
            if entry is not None:
                await acknowledge_modes(self.added.node, repository.id)
                targets.append((repository, entry))
        return targets

    def _is_stalled(self, repository: Repository) -> bool:
        if repository.id not in self._busy:
            return False
        node = self.added.node
        resumed_at = node.local.get_resume_time(node.now())
        since = max(self._busy[repository.id], self.sync.get_progress_time(repository), resumed_at)
        return since + STALL_S <= trio.current_time()

    async def publish(self, repository: Repository, status: str) -> None:
        """Record READY, this machine's error, or with an empty string that it has no access. May raise UserError."""
        node = self.added.node
        if node.coterie.repositories.get(repository.id) is not None:
            await update_notes(node, build_topic(repository.id, POLLERS), {node.me: status})

    def poll_now(self, repository: Repository) -> None:
        """Make a repository due, even if the forge has asked to wait."""
        self._next_at.pop(repository.id, None)
        self._changes.notify([None])

    def _take_due(self, targets: Sequence[Target]) -> list[list[Target]]:
        """Return the batches to poll now, and mark them as busy. All become due when a hold ends."""
        node, now = self.added.node, trio.current_time()
        next_at: dict[str, float] = {}
        for repository, _ in () if node.members.outdated else targets:
            is_healthy = read_pollers(node, repository).get(node.me) == READY
            if repository.id in self._busy or (is_healthy and not self.is_leader(repository)):
                continue
            state = self.sync.states.get(repository.id)
            has_decision = state is not None and is_healthy and self.sync.has_decision(state)
            next_at[repository.id] = now if has_decision else self._next_at.get(repository.id, now)
            if is_healthy or not self._has_ready_poller(repository):
                next_at[repository.id] = min(next_at[repository.id], self._urgent_at.get(repository.id, inf))
        batches = self.group_into_batches([target for target in targets if target[0].id in next_at])
        due = [batch for batch in batches if any(next_at[repository.id] <= now for repository, _ in batch)]
        self._busy |= {repository.id: now for batch in due for repository, _ in batch}
        self._next_at = {id_: at for id_, at in next_at.items() if id_ not in self._busy}
        return due

    def _has_ready_poller(self, repository: Repository) -> bool:
        node = self.added.node
        return any(
            text == READY and node.members.is_alive(member) for member, text in read_pollers(node, repository).items()
        )

    def group_into_batches(self, targets: Sequence[Target]) -> list[list[Target]]:
        """Group the repositories about which the same requests can ask: those of one owner on a forge."""
        batches: dict[object, list[Target]] = {}
        for repository, entry in targets:
            owner = entry.location, entry.token, repository.full_name.partition("/")[0].lower()
            key = owner if entry.host_type in DIALECTS else repository.id
            batches.setdefault(key, []).append((repository, entry))
        return list(batches.values())

    def _schedule(self, repository: Repository, entry: AddedEntry, wait_s: float) -> None:
        interval_s = self._get_interval_s(entry) if self.is_leader(repository) else RECOVERY_INTERVAL_S
        self._next_at[repository.id] = trio.current_time() + max(wait_s, interval_s)
        self._urgent_at[repository.id] = trio.current_time() + max(wait_s, self._get_interval_s(entry))
        del self._busy[repository.id]
        self._changes.notify([None])

    def _get_interval_s(self, entry: AddedEntry) -> float:
        if entry.host_type not in DIALECTS:
            return self.interval_s
        default_s = max(self.interval_s, PUBLIC_HOST_INTERVAL_S if is_public_host(entry.location) else 0.0)
        return self.forge_interval_s or default_s

    async def poll(
        self, batch: Sequence[Target], on_done: Callable[[Repository, AddedEntry, float], None] = lambda *_: None
    ) -> None:
        """Poll repositories that share a host and a token.

        Each is passed to `on_done` with the seconds that the host asks to wait, so that a long sync delays no others.
        """
        try:
            with contain_errors():
                versions = await self._fetch_versions(batch) if batch[0][1].host_type in DIALECTS else {}
        except UserError as error:
            if is_access_error(error):
                self.added.clients.discard(parse_host(batch[0][1].location, self.added.clients.environment))
            for repository, entry in batch:
                await self._report(repository, error)
                on_done(repository, entry, error.wait_s if isinstance(error, RateLimited) else 0.0)
            return

        async def sync(repository: Repository, entry: AddedEntry) -> None:
            if (dialect := DIALECTS.get(entry.host_type)) and dialect.has_owner_feeds:
                self.added.record_statuses({repository.id: None})  # the version does not vouch for its name
            await self.sync_one(repository, entry, versions.get(entry.host_id, ""))
            on_done(repository, entry, 0.0)

        oldest = min(self._list_states(batch), key=lambda state: state.compared_at, default=None)
        if oldest is not None and trio.current_time() >= oldest.compared_at + COMPARISON_INTERVAL_S:
            oldest.settled, oldest.compared_at = None, trio.current_time()
        async with trio.open_nursery() as nursery:
            for repository, entry in batch:
                if self._is_unchanged(repository, versions.get(entry.host_id, "")):
                    on_done(repository, entry, 0.0)
                else:
                    nursery.start_soon(sync, repository, entry)

    async def _fetch_versions(self, batch: Sequence[Target]) -> Mapping[str, str]:
        """Return the versions that the forge offers, by its IDs. Raise UserError on failure."""
        api = await self.added.get_api(*batch[0])
        owner = batch[0][0].full_name.partition("/")[0].lower()
        key = api.host.web, owner, api.token.digest if api.token else ""
        if not api.host.dialect.has_owner_feeds:
            names = {entry.host_id: repository.full_name for repository, entry in batch}
            statuses = await fetch_statuses(api, names, self._batch_limits.setdefault(key, BatchLimit()))
            self.added.record_statuses({entry.id: statuses.get(entry.host_id) for _, entry in batch})
            return {host_id: status.version for host_id, status in statuses.items() if status}
        versions = await self._activities.setdefault(key, OwnerActivity(owner)).fetch_versions(api)
        listeners = sorted(filter(self._awaits_releases, self._list_states(batch)), key=lambda s: s.releases_checked_at)
        for state in listeners[:RELEASE_CHECKS_PER_POLL_MAX]:
            state.releases_checked_at, subscription = trio.current_time(), state.subscription
            if await have_releases_changed(api, subscription.repository.full_name, subscription.cursors):
                state.settled = None
        return versions

    def _list_states(self, batch: Sequence[Target]) -> list[SyncState]:
        return [state for repository, _ in batch if (state := self.sync.states.get(repository.id))]

    def _awaits_releases(self, state: SyncState) -> bool:
        """Return whether a repository that will not be synced anyway has a workflow for releases."""
        registrations = map(self.added.node.coterie.registrations.get, state.registered_names)
        return state.settled is not None and any(item and "release" in item.op.events for item in registrations)

    def _is_unchanged(self, repository: Repository, version: str) -> bool:
        """Return whether a repository's last subscription still applies, and a sync at `version` would do nothing."""
        node, state = self.added.node, self.sync.states.get(repository.id)
        if state is None or read_pollers(node, repository).get(node.me) != READY:
            return False
        last = state.subscription
        return last.repository.with_options_of(repository) == last.repository and self.sync.is_current(last, version)

    async def sync_one(
        self, repository: Repository, entry: AddedEntry, version: str = "", pushers: Pushers = NO_PUSHERS
    ) -> None:
        """Sync a repository unless it is unchanged at `version`, and publish whether this machine can reach it."""
        is_leader = self.is_leader(repository)
        try:
            with contain_errors():
                subscription = await self.added.subscribe(repository, entry)
                self._absences.reset(repository.id)
                if subscription.repository.state:
                    await self._deactivate(subscription.repository)
                elif not self.sync.is_current(subscription, version):
                    state = await self.sync.sync(subscription, version=version, is_leader=is_leader, pushers=pushers)
                    if state.fetch_error is not None:
                        raise state.fetch_error
                await self.publish(repository, READY)
        except UserError as error:
            await self._report(repository, error, is_leader)

    async def _deactivate(self, repository: Repository) -> None:
        """End the schedules of an archived or deleted repository."""
        if self.added.node.coterie.repositories.get(repository.id) is not None:
            await self.sync.record(repository)
            await self.sync.suspend(repository)
            await self.sync.publish_problems(repository, {})

    async def _report(self, repository: Repository, error: UserError, is_leader: bool = False) -> None:
        """Publish an error. The repository counts as deleted once it stays absent and no other member can see it."""
        node, problem = self.added.node, format_with_hint(error)
        if not isinstance(error, RepositoryGone):
            self._absences.reset(repository.id)
        is_gone = isinstance(error, RepositoryGone) and self._absences.record(repository.id, trio.current_time())
        if read_pollers(node, repository).get(node.me) == READY:
            log.warning("cannot poll repository", repository=repository.name, reason=problem)
        try:
            await self.publish(repository, problem)
            if is_gone and is_leader and not self._has_ready_poller(repository):
                await self._deactivate(replace(repository, state="deleted"))
        except UserError as failure:  # the next poll tries again
            log.warning("cannot publish a poll's result", repository=repository.name, reason=failure.message)
