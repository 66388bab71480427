"""Owner-wide discovery. One member polls an owner for the whole coterie, and another takes over if it fails."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from math import inf
from typing import Any, Final

import structlog
import trio

from coterie.cluster.repository_records import read_notes, update_notes
from coterie.cluster.singleton_tasks import REJECTIONS_MAX, STEP_DOWN_S, SingletonTasks
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.clients import ForgeClients
from coterie.forge.client.responses import ApiError, RateLimited, is_access_error, is_temporary
from coterie.forge.events import pull_requests
from coterie.forge.events.absences import Absences
from coterie.forge.events.events import get_account_id
from coterie.forge.events.pushers import Pushers
from coterie.forge.events.pushes import BRANCH
from coterie.forge.hosts import Owner
from coterie.forge.repositories.cursors import SharedCursors, mark_applied
from coterie.forge.repositories.names import build_name_prefix
from coterie.forge.repositories.repository_sync import RepositorySync, format_with_hint
from coterie.forge.repositories.subscription import Subscription
from coterie.forge.sync.lister import ListRepositories, RepositorySummary
from coterie.forge.sync.mirrors import Mirrors, RemoteRepository
from coterie.node.interface import Node
from coterie.system.error_boundaries import contain_errors
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import UserError
from coterie_protocols.policy import matches_pattern
from coterie_protocols.scheduling.repositories import NOTE_CHARS_MAX, Repository, build_discovery_topic
from coterie_protocols.scheduling.triggers.registrations import Registration

NEWEST_KEY: Final = "newest"
"""The key, in an owner's topic, of the highest repository ID so far. A higher ID means a new repository."""
FAILURES_PER_HANDOVER: Final = 10
"""How often a member whose polls keep failing offers the task to the others. Each handover repeats all syncs."""
STALL_S: Final = 120.0
"""How long a poll that may hand over waits for the next of its syncs to finish."""

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class DiscoveryRules:
    """What runs in discovered repositories. `allow` comes from the policy."""

    allow: tuple[str, ...] = ()
    pull_requests: bool = False
    pull_request_target: bool = False

    def match_patterns(self, name: str) -> tuple[str, ...]:
        """Return the `allow` patterns that match a hosted name, ignoring their ref part."""
        return tuple(pattern for pattern in self.allow if matches_pattern(pattern.partition("@")[0], name))


@dataclass(slots=True)
class OwnerPoller:
    """The poller of one owner."""

    owner: Owner
    interval_s: float
    rules: DiscoveryRules
    sync: RepositorySync
    mirrors: Mirrors
    singleton_tasks: SingletonTasks
    clients: ForgeClients
    lister: ListRepositories
    api: GitHubApi | None = None
    is_leader: bool = False
    next_at: float = inf
    """The time of the next poll, on trio's clock."""
    polled_at_ms: int = 0
    problem: str = ""
    access_errors: int = 0
    repositories: int = 0
    _failures: int = 0
    """The number of consecutive polls in which the host failed in a way that another member may not share."""
    _absences: Absences = field(default_factory=Absences)
    _missing: Sequence[Repository] = ()
    """The recorded repositories that the last listing lacked, and that do not count as deleted yet."""

    @property
    def singleton_name(self) -> str:
        """The name of the singleton task that polls this owner."""
        return build_singleton_name(str(self.owner))

    @property
    def _node(self) -> Node:
        return self.sync.starter.node

    @property
    def is_enabled(self) -> bool:
        """Whether this machine may submit runs and its policy may match some of the owner's repositories."""
        names = (pattern.partition("@")[0].rpartition("/")[0] for pattern in self.rules.allow)
        return self._node.local.may("submit") and any(matches_pattern(n, str(self.owner).lower()) for n in names)

    def covers(self, registration: Registration) -> bool:
        """Return whether a registered workflow comes from one of this owner's repositories."""
        owner = str(self.owner).lower().removeprefix("github.com/")
        return registration.op.name.lower().startswith(f"{owner}/")

    def owns(self, repository: Repository) -> bool:
        """Return whether a repository was discovered among this owner's."""
        return repository.mode == "discovered" and repository.name.rpartition("/")[0] == str(self.owner).lower()

    async def run(self) -> None:
        """Poll whenever this member holds the singleton task, until cancelled."""
        while True:
            resume_at = -inf
            async with self.singleton_tasks.hold(self.singleton_name):
                self.is_leader = True
                try:
                    resume_at = await self._poll_until_failure()
                finally:
                    self.is_leader, self.next_at, self.api = False, inf, None
                    self._drop_states(())  # another member may poll in the meantime
                    self._absences = Absences()
            if self.access_errors:
                await trio.sleep(STEP_DOWN_S)
                self.access_errors = 0
            await trio.sleep_until(resume_at)

    async def _poll_until_failure(self) -> float:
        """Poll until another member should try. Return when the next poll is due."""
        while True:
            may_hand_over = self._failures % FAILURES_PER_HANDOVER == 0 and len(self._node.members.online) > 1
            wait_s = await self.poll(STALL_S if may_hand_over else inf)
            self.next_at = trio.current_time() + max(wait_s, self.interval_s)
            if self.access_errors >= REJECTIONS_MAX or (may_hand_over and self._failures):
                return self.next_at
            await trio.sleep_until(self.next_at)

    async def poll(self, stall_s: float = inf) -> float:
        """List the repositories and sync those that changed. Give up if no sync finishes for `stall_s`.

        Return the seconds to wait if the rate limit was exceeded, otherwise 0.
        """
        problem, wait_s, access_errors = "", 0.0, 0
        try:
            with contain_errors():
                has_failed = not await self._poll_repositories(stall_s)
        except UserError as error:
            problem, has_failed = format_with_hint(error), is_temporary(error)
            if isinstance(error, RateLimited):
                wait_s = error.wait_s
            elif is_access_error(error):
                access_errors = self.access_errors + 1
                self.clients.discard(self.owner.host)
            elif self.api is None and not isinstance(error, ApiError):  # this machine's proxy or token is unusable
                access_errors = REJECTIONS_MAX
        if problem and problem != self.problem:
            log.warning("cannot list the owner's repositories", owner=str(self.owner), reason=problem)
        self.problem, self.access_errors, self.polled_at_ms = problem, access_errors, unix_ms()
        self._failures = self._failures + 1 if has_failed else 0
        return wait_s

    async def subscribe(self, repository: Repository) -> Subscription | None:
        """Return the subscription to a recorded repository, or None unless it is this owner's and allowed here.

        Raise UserError on failure.
        """
        owner, _, name = repository.full_name.partition("/")
        is_private = repository.visibility != "public"
        remote = RemoteRepository(
            self.owner.host, owner, name, repository.default_branch, repository.host_id, is_private
        )
        subscription = await self._subscribe_remote(remote) if self.owns(repository) else None
        return subscription if subscription and subscription.repository.id == repository.id else None

    async def _subscribe_remote(self, remote: RemoteRepository) -> Subscription | None:
        if remote.owner.lower() != self.owner.name.lower() or not self._is_discoverable(remote):
            return None
        api = await self.clients.get(self.owner.host)
        return self._build_subscription(api, replace(remote, host=api.host))

    def _is_discoverable(self, remote: RemoteRepository) -> bool:
        """Return whether the policy allows a repository, and nobody has added it explicitly."""
        recorded = self._node.coterie.repositories.get(remote.id)
        return bool(self.rules.match_patterns(remote.hosted_name)) and (recorded is None or recorded.mode != "added")

    def _build_subscription(self, api: GitHubApi, remote: RemoteRepository, has_tags: bool = True) -> Subscription:
        repository = remote.build_record("discovered")
        cursors = build_cursors(self._node, repository.name)
        # A 404 for the workflow directory looks like a repository without tags, until its next push.
        has_tags = has_tags or pull_requests.NEWEST_KEY in read_notes(self._node, cursors.topic)
        return Subscription(
            repository,
            (repository.name,),
            partial(self.mirrors.fetch_record, repository, api.host, api.token),
            cursors,
            api,
            allow=self.rules.match_patterns(repository.name),
            pull_requests=self.rules.pull_requests and has_tags,
            pull_request_target=self.rules.pull_request_target,
            requires_tags=True,
        )

    async def handle_delivery(self, described: Mapping[str, Any], pushers: Pushers) -> None:
        """Sync the repository that a webhook delivery describes, if it belongs to this owner.

        The sync runs even if another member is the poller. If it fails, the next poll picks up the change.
        """
        fields = {key: str(described.get(key, "")) for key in ("full_name", "html_url", "default_branch", "id")}
        owner, _, name = fields["full_name"].partition("/")
        is_private = described.get("private") is not False
        remote = RemoteRepository(self.owner.host, owner, name, fields["default_branch"], fields["id"], is_private)
        recorded = self._node.coterie.repositories.get(remote.id)
        is_known = recorded is not None and recorded.name == remote.hosted_name
        owner_id = get_account_id(described.get("owner"))
        if recorded is not None and owner_id and recorded.owner_id not in ("", owner_id):
            return  # a poll must first record the new owner, or the runs would get the previous owner's secrets
        if not is_known and not fields["html_url"].startswith(f"{remote.host.web}/"):
            return
        try:
            subscription = await (self.subscribe(recorded) if recorded else self._subscribe_remote(remote))
        except UserError as error:
            log.info("cannot handle webhook delivery", repository=remote.hosted_name, reason=error.message)
            return
        if subscription is not None:
            await self.sync.sync(subscription, is_leader=self.is_leader and is_known, pushers=pushers)

    async def _poll_repositories(self, stall_s: float) -> bool:
        """Return whether the host has answered every sync."""
        self._absences.begin_poll()
        api = self.api = await self.clients.get(self.owner.host)
        summaries = await self.lister(api, self.owner, self._is_discoverable, bool(self._missing))
        self._missing = self._find_missing(summaries)
        self.repositories = sum(bool(summary.repository.default_branch) for summary in summaries)
        allowed = [summary for summary in summaries if self._is_discoverable(summary.repository)]
        await self._prepare_cursors(summaries, allowed)
        tagged = [summary for summary in allowed if summary.is_tagged]
        await self._release_others([*(item.repository.build_record("discovered") for item in tagged), *self._missing])
        errors: list[UserError | None] = []

        async def sync(subscription: Subscription, version: str) -> None:
            errors.append((await self.sync.sync(subscription, version=version)).fetch_error)
            nursery.cancel_scope.deadline = trio.current_time() + stall_s

        async with trio.open_nursery() as nursery:
            nursery.cancel_scope.deadline = trio.current_time() + stall_s
            for summary in tagged:
                subscription = self._build_subscription(api, summary.repository, summary.has_tags)
                version = "" if subscription.pull_requests and not summary.has_activity else summary.version
                if not self.sync.is_current(subscription, version):
                    nursery.start_soon(sync, subscription, version)
        return not nursery.cancel_scope.cancel_called and not any(errors)

    def _find_missing(self, listed: Sequence[RepositorySummary]) -> list[Repository]:
        """Record which allowed repositories are unlisted or empty, and return those that may still exist."""
        found, now = {summary.repository.id for summary in listed if not summary.is_empty}, trio.current_time()
        ids = {summary.repository.hosted_name: summary.repository.id for summary in listed}
        owned = filter(self.owns, self._node.coterie.repositories)
        recorded = (item for item in owned if ids.get(item.name, item.id) == item.id)  # or another one has its name
        absent = (item for item in recorded if item.id not in found and self.rules.match_patterns(item.name))
        return [repository for repository in absent if not self._absences.record(repository.id, now)]

    async def _prepare_cursors(self, listed: Sequence[RepositorySummary], allowed: Sequence[RepositorySummary]) -> None:
        """Record what is known about repositories before their first fetch, so that their next push starts runs."""
        topic = f"owner {self.owner}".lower()[:NOTE_CHARS_MAX]
        newest = read_notes(self._node, topic).get(NEWEST_KEY, "")
        for summary in allowed:
            remote = summary.repository
            cursors = build_cursors(self._node, remote.hosted_name)
            recorded = self._node.coterie.repositories.get(remote.id)
            is_new = newest.isdecimal() and summary.number > int(newest) and not summary.is_fork
            if recorded is not None and recorded.name != remote.hosted_name:
                await _replace_cursors(cursors, build_cursors(self._node, recorded.name).read())
            elif recorded is None and (is_new or summary.is_empty):
                await _replace_cursors(cursors, mark_applied(self.rules.match_patterns(remote.hosted_name)))
            if not summary.is_tagged and summary.commit:
                await cursors.update({BRANCH + remote.default_branch: summary.commit})
        numbers = (int(newest) if newest.isdecimal() else 0, *(summary.number for summary in listed))
        await update_notes(self._node, topic, {NEWEST_KEY: str(max(numbers))})

    async def _release_others(self, active: Sequence[Repository]) -> None:
        """Release the owner's repositories that are not in `active`.

        These were deleted or archived, have no tagged workflows left, or are no longer allowed.
        """
        ids, recorded = {repository.id for repository in active}, tuple(self._node.coterie.repositories)
        self._drop_states(ids)
        for repository in recorded:
            if self.owns(repository) and repository.id not in ids:
                await self.sync.remove(repository)
        added = (repository for repository in recorded if repository.mode == "added")
        prefixes = tuple(map(build_name_prefix, (*active, *added)))
        for name, registration in tuple(self._node.coterie.registrations.items()):
            if registration.op.shared and self.covers(registration) and not name.startswith(prefixes):
                await self.sync.starter.registry.unregister(name)

    def _drop_states(self, retained: Collection[str]) -> None:
        for id_, state in tuple(self.sync.states.items()):
            if self.owns(state.subscription.repository) and id_ not in retained:
                del self.sync.states[id_]


def build_singleton_name(owner: str) -> str:
    """Return the name of the singleton task that polls an owner."""
    return f"repositories of {owner}".lower()


def build_cursors(node: Node, hosted_name: str) -> SharedCursors:
    """Return a discovered repository's cursors."""
    return SharedCursors(node, build_discovery_topic(hosted_name))


async def _replace_cursors(cursors: SharedCursors, values: Mapping[str, str]) -> None:
    """Replace all cursors. Any others belong to an earlier repository with the same name."""
    await cursors.update({**dict.fromkeys(cursors.read(), ""), **values})
