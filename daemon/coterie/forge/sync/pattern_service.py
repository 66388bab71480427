"""Adds and removes patterns, and keeps matching them against discovery's listing of their owners.

One machine with a pattern's credential lists the owner, and publishes the repositories that wait. Only an admin's
machine adds any of them, so each is an ordinary added repository that does not depend on the pattern.
"""

import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

import structlog
import trio

from coterie.cluster.repository_records import read_notes, update_notes
from coterie.cluster.triggers.views import AddOptions, PatternView, WaitingRepositoryView
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import STORED_TOKEN, ApiError
from coterie.forge.credentials.tokens import parse_token
from coterie.forge.discovery.models import ListedRepository
from coterie.forge.discovery.rest_source import NOT_FOUND
from coterie.forge.discovery.scanner import RepositoryScanner
from coterie.forge.repositories.repository_sync import format_with_hint
from coterie.forge.sync.added import AddedRepositories
from coterie.forge.sync.added_list import ADDED_MAX, AddedEntry
from coterie.forge.sync.added_poller import POLLERS, READY, elect_leader, read_pollers
from coterie.forge.sync.commands import RepositoryCommands
from coterie.forge.sync.locations import Location, parse_pattern
from coterie.forge.sync.mirrors import RemoteRepository
from coterie.forge.sync.owner_secrets import list_owner_secrets
from coterie.forge.sync.patterns import (
    Pattern,
    find_pattern,
    list_resurrected,
    map_used_names,
    override_options,
    was_added_by,
    was_removed,
)
from coterie.forge.sync.sharing import plan_sharing
from coterie.formats.findings import format_on_machine
from coterie.node.interface import Node
from coterie.system.error_boundaries import contain_errors
from coterie_protocols.errors import NotAllowed, TryLater, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.repositories import REMOVED, Repository, build_topic, removal_to_notes
from coterie_protocols.scheduling.repository_patterns import matches_pattern
from coterie_protocols.scheduling.triggers.workflow_starter import SYNC_GRACE_PERIOD_S

WAITING: Final = "waiting"
"""The subject of a pattern's topic in which a repository's ID has its name, a space, and why it waits."""
MIRRORS: Final = "mirrors"
"""The subject of a pattern's topic with the IDs of the mirrors that it has added, as release 0.5.0 did."""
RECREATED: Final = "another repository had its name"
_DELAYED: Final = "it is added once an admin's machine with the pattern's token is in contact with the voters"

log = structlog.get_logger(__name__)


_Matches = dict[Repository, ListedRepository]


@dataclass(slots=True)
class PatternService:
    """The commands for patterns, which raise UserError, and the task that scans their owners every `interval_s`."""

    commands: RepositoryCommands
    added: AddedRepositories
    interval_s: float
    _lock: trio.Lock = field(default_factory=trio.Lock)

    # -- commands -------------------------------------------------------------------------------------------------

    async def add(
        self, text: str, token: str, options: AddOptions, is_automatic: bool | None, is_shared: bool, is_migration: bool
    ) -> PatternView:
        """Record or update a pattern. The caller adds its `selected` repositories, so that each can fail alone."""
        added, shared, node = self.added, self.added.shared, self.added.node
        shared.values.require_admin("add a pattern")
        if is_automatic:
            node.members.require_no_hold()
        host, name = parse_pattern(text, added.clients.environment)
        async with self._lock:
            shared.refresh()
            new = Pattern(name, is_migration=is_migration)
            pattern, entry = shared.patterns.get(new.id, new), added.get_given_entry(new.id)
            if token or entry is None:
                added.clients.discard(host)
                api = await added.clients.get(host, parse_token(token, STORED_TOKEN) if token else None, new.owner)
                entry = AddedEntry(new.id, api.host.kind, api.host.web, "", token)
            else:
                api = await self._get_api(pattern, entry)
            owner_id, matches = await _list_matches(api, pattern)
            if pattern is new:
                used = map_used_names(node.coterie.repositories)
                originals = (item for item, listed in matches.items() if not listed.is_mirror)
                ids = (item.host_id for item in originals if not used.get(item.name, set()) - {item.id})
                pattern = replace(pattern, owner_id=owner_id, selected=tuple(ids))
            pattern = replace(pattern, options=override_options(pattern.options, options))
            pattern = pattern if is_automatic is None else replace(pattern, is_automatic=is_automatic)
            notes = await self._store_credential(pattern, entry, is_shared)
            if pattern != shared.patterns.get(pattern.id):
                await shared.values.put(record := pattern.build_record(), record.content)
                shared.refresh()
            await self._record_mirrors(pattern, matches)
            selected = [item for item, listed in matches.items() if self._is_selected(pattern, item, listed)]
            others = {item: listed for item, listed in matches.items() if item not in selected}
            await self._publish(pattern, READY, self._explain_waiting(pattern, others))
            return replace(
                self._build_view(pattern),
                selected={item.name: f"{item.server_url}/{item.full_name}" for item in selected},
                removed=tuple(item.name for item in others if was_removed(node.coterie.repositories, item.id)),
                notes=notes,
                owner_secrets=await list_owner_secrets(api, pattern.owner) if is_migration else (),
            )

    def _is_selected(self, pattern: Pattern, repository: Repository, listed: ListedRepository) -> bool:
        """Repeating a command, perhaps only to replace a token, must not admit the repositories that wait."""
        repositories = self.added.node.coterie.repositories
        if (recorded := repositories.get(repository.id)) and recorded.mode == "added":
            return True
        if listed.is_mirror:
            return False
        return repository.host_id in pattern.selected and not was_removed(repositories, repository.id)

    async def _record_mirrors(self, pattern: Pattern, matches: _Matches) -> None:
        """A note outlasts the mark of an automatic addition, which repeating the pattern's command deletes."""
        node = self.added.node
        notes: dict[str, str] = {}
        for item, listed in matches.items():
            if not listed.is_mirror:
                notes[item.id] = ""
            elif was_added_by(node, pattern, item):
                notes[item.id] = "true"
        await update_notes(node, build_topic(pattern.id, MIRRORS), notes)

    def _describe_mirrors(self, pattern: Pattern) -> Iterator[str]:
        repositories = self.added.node.coterie.repositories
        for id_ in read_notes(self.added.node, build_topic(pattern.id, MIRRORS)):
            mirror = repositories.get(id_)
            if mirror is not None and not was_removed(repositories, id_):
                yield (
                    f"it added the mirror {mirror.name}, whose upstream's authors can read its secrets; run `coterie "
                    f"repository remove {mirror.name}`, and add it again by name only if you trust them"
                )

    async def _store_credential(self, pattern: Pattern, entry: AddedEntry, is_shared: bool) -> tuple[str, ...]:
        added = self.added
        if not is_shared:
            if entry != added.shared.entries.get(entry.id):
                await trio.to_thread.run_sync(added.entries.put, entry)
                if entry.token and entry.id in added.shared.shares:
                    return ("only this machine uses that token; to replace the servers' token, add --shared",)
            return ()
        sharing = await plan_sharing(added, Location(replace(pattern.as_repository(), full_name=pattern.owner), entry))
        await added.shared.share(sharing.entry, sharing.app, sharing.others, pattern.name)
        await trio.to_thread.run_sync(added.entries.remove, entry.id)
        return sharing.notes

    def list_removable(self) -> list[Repository]:
        """Return stand-ins for the patterns and for the repositories that wait."""
        self.added.shared.refresh()
        patterns = self.added.shared.patterns.values()
        waiting = (item for pattern in patterns for item in self._read_waiting(pattern))
        return [*map(Pattern.as_repository, patterns), *waiting]

    async def remove(self, target: Repository, *, is_local: bool) -> None:
        """Remove a pattern but not its repositories, or decline a repository that waits."""
        shared, node = self.added.shared, self.added.node
        pattern = shared.patterns.get(target.id)
        if is_local and (pattern is None or target.id in shared.entries):
            raise UserError(f"{target.name} can be removed only for the whole coterie", "omit --local")
        async with self._lock:
            if not is_local:
                shared.values.require_admin(f"remove {target.name}")
            if pattern is None:
                await update_notes(node, build_topic(target.id, REMOVED), removal_to_notes(target))
                return
            await trio.to_thread.run_sync(self.added.entries.remove, pattern.id)
            await self._publish(pattern, "", None if is_local else {})
            if not is_local:
                if pattern.id in shared.shares:
                    await shared.withdraw(pattern.id)
                await shared.values.delete(pattern.build_record())
                shared.refresh()

    # -- views ----------------------------------------------------------------------------------------------------

    def list_views(self) -> tuple[PatternView, ...]:
        self.added.shared.refresh()
        return tuple(map(self._build_view, self.added.shared.patterns.values()))

    def _build_view(self, pattern: Pattern) -> PatternView:
        node, scanner = self.added.node, self._elect_scanner(pattern)
        get_name, statuses = node.members.get_name, read_pollers(node, pattern.as_repository())
        problems = [format_on_machine(get_name(member), text) for member, text in statuses.items() if text != READY]
        if scanner is None:
            problems = ["no machine with access to it is online"]
        command = ("coterie", "repository", "migrate" if pattern.is_migration else "add")
        return PatternView(
            pattern=pattern.name,
            is_automatic=pattern.is_automatic,
            is_shared=pattern.id in self.added.shared.shares,
            polled_by=get_name(scanner) if scanner else "",
            problems=(*problems, *self._describe_mirrors(pattern)),
            waiting=tuple(
                WaitingRepositoryView(item.name, reason, shlex.join((*command, item.name)))
                for item, reason in sorted(self._read_waiting(pattern).items(), key=lambda item: item[0].name)
            ),
        )

    def _read_waiting(self, pattern: Pattern) -> dict[Repository, str]:
        """Leave out those about which an admin has decided since the last scan."""
        waiting: dict[Repository, str] = {}
        for id_, text in read_notes(self.added.node, build_topic(pattern.id, WAITING)).items():
            name, _, reason = text.partition(" ")
            if self._is_undecided(pattern, id_, name):
                waiting[Repository(id_, name, "added", "git", full_name="/".join(name.split("/")[-2:]))] = reason
        return waiting

    def _is_undecided(self, pattern: Pattern, repository_id: str, name: str) -> bool:
        repositories = self.added.node.coterie.repositories
        recorded = repositories.get(repository_id)
        is_decided = (recorded is not None and recorded.mode == "added") or was_removed(repositories, repository_id)
        return not is_decided and find_pattern(self.added.shared.patterns.values(), name) == pattern

    # -- scans ----------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Scan until cancelled."""
        while True:
            await trio.sleep(self.interval_s)
            await self.scan()

    async def scan(self) -> None:
        """Scan for the patterns that this machine leads or has failed at, and repeat removals that were overridden."""
        node = self.added.node
        if not node.coterie.repositories.is_poller(node.me):
            return
        for repository in list_resurrected(node) if node.local.may("admin") else ():
            try:
                await self.commands.remove(repository, is_local=False)
            except UserError as error:
                log.warning("cannot remove a repository again", repository=repository.name, reason=error.message)
        self.added.shared.refresh()
        for pattern_id in self.added.shared.patterns:
            async with self._lock:
                if pattern := self.added.shared.patterns.get(pattern_id):
                    await self._scan_pattern(pattern)

    async def _scan_pattern(self, pattern: Pattern) -> None:
        node, entry = self.added.node, self.added.get_given_entry(pattern.id)
        is_healthy = read_pollers(node, pattern.as_repository()).get(node.me) == READY
        if entry is None:
            await self._publish(pattern, "")
        elif not is_healthy or self._elect_scanner(pattern) == node.me:
            try:
                with contain_errors():
                    _, matches = await _list_matches(await self._get_api(pattern, entry), pattern)
                    await self._publish(pattern, READY)
                    if self._elect_scanner(pattern) == node.me:
                        await self._record_mirrors(pattern, matches)
                        await self._publish(pattern, READY, await self._add_automatically(pattern, matches))
            except UserError as error:
                await self._publish(pattern, format_with_hint(error))

    def _elect_scanner(self, pattern: Pattern) -> PeerId | None:
        """Prefer an admin's machine, which can also add what it finds."""
        node, stand_in = self.added.node, pattern.as_repository()
        statuses = read_pollers(node, stand_in)
        unable = [member for member, text in statuses.items() if text != READY or not node.members.may(member, "admin")]
        return elect_leader(node, stand_in, unable) or elect_leader(node, stand_in)

    def _explain_waiting(self, pattern: Pattern, matches: _Matches) -> dict[Repository, str]:
        return {item: obstacle or _DELAYED for item, obstacle in self._find_obstacles(pattern, matches).items()}

    def _list_eligible(self, pattern: Pattern, matches: _Matches) -> list[Repository]:
        return [item for item, obstacle in self._find_obstacles(pattern, matches).items() if obstacle is None]

    def _find_obstacles(self, pattern: Pattern, matches: _Matches) -> dict[Repository, str | None]:
        """Return why each undecided repository needs an admin, or None if it may be added automatically."""
        repositories = self.added.node.coterie.repositories
        used = map_used_names(repositories)
        obstacles: dict[Repository, str | None] = {}
        for item, listed in matches.items():
            if self._is_undecided(pattern, item.id, item.name):
                reasons = {
                    "it is a mirror, so its upstream's authors could read its secrets": listed.is_mirror,
                    RECREATED: bool(used.get(item.name, set()) - {item.id}),
                    "adding it failed or was interrupted": item.host_id in pattern.selected,
                    "it is new": not pattern.is_automatic,
                    "discovery runs its tagged workflows": repositories.get(item.id) is not None,
                    "it is a fork": listed.is_fork,
                    "it is public": item.visibility != "private",
                }
                obstacles[item] = next((reason for reason, applies in reasons.items() if applies), None)
        return obstacles

    async def _add_automatically(self, pattern: Pattern, matches: _Matches) -> dict[Repository, str]:
        """Add the repositories that need no admin, and return why the others wait."""
        waiting = self._explain_waiting(pattern, matches)
        for item in self._list_eligible(pattern, matches):
            if _is_current_admin(self.added.node):
                try:
                    check = partial(self._require_eligible, pattern, item.id, matches[item])
                    notes: list[str] = []
                    await self.commands.add(item.name, "", "", notes=notes, check_automatic=check)
                    del waiting[item]
                    log.info("added a new repository", repository=item.name, pattern=pattern.name, notes=notes)
                except UserError as error:
                    waiting[item] = f"adding it failed: {format_with_hint(error)}"
        return waiting

    def _require_eligible(
        self, pattern: Pattern, listed_id: str, listed: ListedRepository, located: Repository
    ) -> None:
        """The repository, the pattern and the clock may all have changed since the listing."""
        self.added.node.members.require_no_hold()
        self.added.shared.refresh()
        is_eligible = located in self._list_eligible(pattern, {located: listed})
        if located.id != listed_id or not is_eligible or not _is_current_admin(self.added.node):
            raise TryLater("it changed while it was being added")

    async def _get_api(self, pattern: Pattern, entry: AddedEntry) -> GitHubApi:
        return await self.added.get_api(replace(pattern.as_repository(), full_name=pattern.owner), entry)

    async def _publish(self, pattern: Pattern, status: str, waiting: Mapping[Repository, str] | None = None) -> None:
        node, topic = self.added.node, build_topic(pattern.id, WAITING)
        await update_notes(node, build_topic(pattern.id, POLLERS), {node.me: status})
        if waiting is not None:
            notes = {item.id: f"{item.name} {reason}" for item, reason in waiting.items()}
            await update_notes(node, topic, dict.fromkeys(read_notes(node, topic), "") | notes)


async def _list_matches(api: GitHubApi, pattern: Pattern) -> tuple[str, _Matches]:
    """Return the owner's ID, and its unarchived repositories that match."""
    scanner = RepositoryScanner(api, pattern.owner, reads_files=False)
    await scanner.scan()
    owner_id = await _fetch_owner_id(api, pattern.owner)
    if pattern.owner_id not in ("", owner_id):
        hint = "remove the pattern, and add it again if you trust that account"
        raise NotAllowed(f"the name {pattern.owner} now belongs to another account", hint)
    matches: _Matches = {}
    for item in (result.repository for result in scanner.results.values()):
        owner, _, name = item.full_name.partition("/")
        remote = RemoteRepository(api.host, owner, name, item.branch, str(item.id), item.is_private)
        if matches_pattern(pattern.name, remote.hosted_name):
            matches[remote.build_record("added")] = item
    if len(matches) > ADDED_MAX:
        raise UserError(f"{pattern.name} matches more than {ADDED_MAX} repositories", "use a narrower pattern")
    return owner_id, dict(sorted(matches.items(), key=lambda match: match[0].name))


async def _fetch_owner_id(api: GitHubApi, owner: str) -> str:
    if api.host.dialect.needs_repository_search:
        try:
            return str((await api.get(f"/orgs/{owner}")).json_object().get("id", ""))
        except ApiError as error:
            if error.status != NOT_FOUND:
                raise
    return str((await api.get(f"/users/{owner}")).json_object().get("id", ""))


def _is_current_admin(node: Node) -> bool:
    """Return whether this is an admin's machine that reaches a quorum, and has all that the others have announced."""
    heads = [node.members.get_heads(member) for member in node.members.online if member != node.me]
    return (
        node.local.may("admin")
        and node.local.get_resume_time(node.now()) <= trio.current_time() - SYNC_GRACE_PERIOD_S
        and not (node.finality.missing_voters or node.finality.awaits_lost_events or node.log.is_partial)
        and all(announced and node.log.has_events(announced) for announced in heads)
    )
