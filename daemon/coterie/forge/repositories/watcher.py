"""`coterie repository watch`: polls directories on this machine, and keeps their cursors in the watch list.

Several machines may watch clones of one repository. Their runs have the same trigger keys, so a push runs once.
"""

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import trio

from coterie.forge.events.absences import Absences
from coterie.forge.events.pushers import Pushers
from coterie.forge.events.pushes import BRANCH, read_refs
from coterie.forge.repositories.access import RepositoryAccess
from coterie.forge.repositories.commit_workflows import CommitWorkflows
from coterie.forge.repositories.cursors import ALL_REFS, CursorSnapshot, mark_applied
from coterie.forge.repositories.directories import derive_repository_name, find_default_branch, find_root_commit
from coterie.forge.repositories.git import GitRepository, open_repository
from coterie.forge.repositories.repository_sync import RepositorySync, format_with_hint
from coterie.forge.repositories.subscription import Subscription
from coterie.forge.repositories.watch_list import WatchEntry, WatchList
from coterie.source.git.repository_names import build_host_facts, list_repository_names
from coterie.system.error_boundaries import contain_errors
from coterie_protocols.clock.transitions import SYNCED_KEY
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.repositories import Repository, derive_watched_id
from coterie_protocols.workflow.events.filter_pattern import validate_pattern


@dataclass(frozen=True, slots=True)
class _ListCursors:
    watch_list: WatchList
    lock: trio.Lock
    directory: str

    def take_snapshot(self) -> CursorSnapshot:
        entry = self.watch_list.get(self.directory)
        return CursorSnapshot({**entry.refs, **mark_applied(ALL_REFS), SYNCED_KEY: str(entry.synced)} if entry else {})

    async def update(self, changes: Mapping[str, str]) -> None:
        async with self.lock:
            if (entry := self.watch_list.get(self.directory)) is not None:  # it may have been unwatched
                refs = {ref: commit for ref, commit in {**entry.refs, **changes}.items() if commit}
                synced = int(refs.pop(SYNCED_KEY, entry.synced))
                await trio.to_thread.run_sync(self.watch_list.put, replace(entry, refs=refs, synced=synced))


class RepositoryWatcher:
    """Implements `Poller` for watched directories. `problems` has the errors of those that cannot be opened."""

    def __init__(self, watch_list: WatchList, sync: RepositorySync, interval_s: float, job_tokens: bool) -> None:
        self._list = watch_list
        self._sync = sync
        self._interval_s = interval_s
        self._job_tokens = job_tokens
        self._me = sync.replica.me
        self._save_lock = trio.Lock()
        self._absences = Absences()
        self.problems: dict[str, str] = {}

    @property
    def entries(self) -> dict[str, WatchEntry]:
        """The watched directories by repository ID."""
        return {self._derive_id(entry): entry for entry in self._list}

    def get_bound_names(self, repository_id: str) -> tuple[str, ...]:
        """Return the names whose local values a repository's runs get, if this machine watches it."""
        entry = self.entries.get(repository_id)
        return entry.bound_names if entry else ()

    def _derive_id(self, entry: WatchEntry) -> str:
        return derive_watched_id(self._me, entry.directory)

    async def run(self) -> None:
        """Poll every directory each `interval_s` seconds, except on hold, until cancelled."""
        node = self._sync.starter.node
        while True:
            with node.changes.watch() as changes:
                while node.members.outdated:
                    changes.pending.clear()
                    await changes.wait()
            await self.poll_all()
            await trio.sleep(self._interval_s)

    async def poll_all(self) -> None:
        """Poll every directory once."""
        self._absences.begin_poll()
        async with trio.open_nursery() as nursery:
            for repository_id in self.entries:
                nursery.start_soon(self._poll, repository_id)

    async def _poll(self, repository_id: str) -> None:
        try:
            with contain_errors():
                entry = self.entries.get(repository_id)
                is_missing = entry is not None and not await trio.Path(entry.directory).exists()
                if entry and is_missing and self._absences.record(repository_id, trio.current_time()):
                    await self._sync.suspend(self.describe(entry))
                async with self._sync.limit:
                    subscription = await self.subscribe(self.describe(entry)) if entry else None
        except UserError as error:
            self.problems[repository_id] = error.message
            if entry := self.entries.get(repository_id):
                await self._sync.publish_problems(self.describe(entry), {"poll": format_with_hint(error)})
            return
        self.problems.pop(repository_id, None)
        if subscription is not None and repository_id in self.entries:
            await self._sync.sync(subscription)

    def describe(self, entry: WatchEntry) -> Repository:
        """Return the record of a directory as of its last poll."""
        state = self._sync.states.get(self._derive_id(entry))
        if state is not None and state.subscription.repository.name == entry.repository:
            return state.subscription.repository
        name = entry.repository
        return Repository(self._derive_id(entry), name, "watched", "directory", full_name=name, member=self._me)

    async def subscribe(self, repository: Repository) -> Subscription | None:
        entry = self.entries.get(repository.id)
        if entry is None:
            return None
        git = await open_repository(Path(entry.directory))
        if not entry.bound_names:
            entry = replace(entry, bound_names=list_repository_names(entry.directory, await git.read_origin_url()))
            async with self._save_lock:
                await trio.to_thread.run_sync(self._list.put, entry)
        return await self._build_subscription(entry, git)

    async def _build_subscription(self, entry: WatchEntry, git: GitRepository) -> Subscription:
        async def fetch(_: Sequence[str]) -> GitRepository:
            return git

        repository = replace(self.describe(entry), default_branch=await find_default_branch(git))
        if not repository.host_id:
            host = build_host_facts(await git.read_origin_url())
            repository = replace(
                repository,
                host_id=await find_root_commit(git, repository.default_branch),
                server_url=host.server_url,
                api_url=host.api_url,
            )
        cursors = _ListCursors(self._list, self._save_lock, entry.directory)
        return Subscription(repository, entry.bound_names, fetch, cursors, branches=entry.branches)

    async def find_access(self, repository: Repository) -> RepositoryAccess | None:
        entry = self.entries.get(repository.id)
        if entry is None:
            return None
        git_dir = (await open_repository(Path(entry.directory))).git_dir
        return RepositoryAccess(self.describe(entry), entry.directory, git_dir, allows_job_token=self._job_tokens)

    def find_leader(self, repository: Repository) -> PeerId | None:
        member = PeerId(repository.member)
        return member if self._sync.replica.members.is_online(member) else None

    async def handle_delivery(self, described: Mapping[str, Any], pushers: Pushers) -> None:
        """Do nothing, because a directory has no webhook."""

    async def watch(self, directory: str, name: str, branches: Sequence[str]) -> Repository:
        """Start watching a directory, and return its record. Existing commits trigger nothing. May raise UserError."""
        for pattern in branches:
            if problem := validate_pattern(pattern):
                raise UserError(problem, "see the GitHub Actions documentation on filter patterns")
        git = await open_repository(Path(directory))
        refs = await read_refs(git)
        bound_names = list_repository_names(directory, await git.read_origin_url())
        name, synced = name or await derive_repository_name(git), self._sync.replica.log.lamport
        entry = WatchEntry(directory, name, tuple(branches), refs, bound_names, synced)
        self._sync.states.pop(self._derive_id(entry), None)
        subscription = await self._build_subscription(entry, git)
        self._require_unique(entry, subscription.repository)
        if head := refs.get(BRANCH + subscription.repository.default_branch):
            await CommitWorkflows(self._sync.starter, subscription, git).register(head)
        async with self._save_lock:
            await trio.to_thread.run_sync(self._list.put, entry)
        await self._sync.sync(subscription)
        return subscription.repository

    def _require_unique(self, entry: WatchEntry, repository: Repository) -> None:
        """Raise UserError if an unrelated repository has the same name: they would replace each other's workflows."""
        entries = self.entries
        recorded = self._sync.replica.coterie.repositories
        for other in (*map(self.describe, entries.values()), *recorded):
            if other.mode == "added" and other.member == self._me and other.url == os.path.realpath(entry.directory):
                raise UserError(f"{entry.directory} has already been added", "see: coterie repository list")
            if other.id == repository.id or other.name != repository.name:
                continue
            if other.id in entries:
                is_clone = not set(entry.bound_names).isdisjoint(entries[other.id].bound_names)
            else:
                is_clone = other.mode == "watched" and len({other.host_id, repository.host_id} - {""}) < 2
            if not is_clone:
                raise UserError(
                    f"another repository is named {repository.name}", "choose a name with --name OWNER/NAME"
                )

    async def unwatch(self, directory: str) -> None:
        """Stop watching a directory and unregister its workflows. Raise NotFound if it is not watched."""
        async with self._save_lock:
            entry = self._list.get(directory)
            was_removed = await trio.to_thread.run_sync(self._list.remove, directory)
        if entry is None or not was_removed:
            raise NotFound(
                f"{directory} is not watched", "run `coterie repository list` to see the watched directories"
            )
        await self._sync.remove(self.describe(entry))
