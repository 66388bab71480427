"""Polling of watched Git repositories. A new commit or tag starts the workflows in that commit.

The trigger key of a push consists of the repository, ref and commit. A push therefore runs once per coterie, even if
several machines watch clones or this daemon is killed while handling it. As on GitHub, workflows for other events
(schedules, dispatches, completed runs) come from the default branch and are updated when it changes.
"""

import shutil
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

import structlog
import trio

from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.cluster.triggers.views import RepositoryView
from coterie.forge.repositories.commit_workflows import TRANSIENT_ERRORS, CommitWorkflows
from coterie.forge.repositories.git import GitRepository, open_repository
from coterie.forge.repositories.pushes import BRANCH, Refs, iter_pushed_refs, read_push, read_refs
from coterie.forge.repositories.watch_list import WatchEntry, WatchList
from coterie.ports.blobs import Blobs
from coterie.source.git.git_command import parse_repository_slug
from coterie.source.git.repository_names import list_repository_names
from coterie.system.wall_clock import format_rfc3339, unix_ms
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.workflow.filter_pattern import find_including_pattern, validate_pattern

CONCURRENT_POLLS_MAX: Final = 4
_COMMON_DEFAULT_BRANCHES: Final = ("main", "master")

log = structlog.get_logger(__name__)


class RepositoryWatcher:
    """The poller of this daemon's watched repositories. Commits are archived in `staging_dir`."""

    def __init__(
        self,
        watch_list: WatchList,
        registered: WorkflowRegistry,
        blobs: Blobs,
        staging_dir: Path,
        interval_s: float,
    ) -> None:
        self._list = watch_list
        self._registered = registered
        self._blobs = blobs
        self._staging_dir = staging_dir
        self._interval_s = interval_s
        self._save_lock = trio.Lock()
        self._polled_at: dict[str, int] = {}
        self._problems: dict[str, str] = {}
        self._default_branches: dict[str, str] = {}

    async def run(self) -> None:
        """Poll every directory each `interval_s` seconds until cancelled."""
        shutil.rmtree(self._staging_dir, ignore_errors=True)  # partial archives left by a killed daemon
        self._staging_dir.mkdir(mode=0o700, parents=True)
        while True:
            await self.poll_all()
            await trio.sleep(self._interval_s)

    async def poll_all(self) -> None:
        """Poll every directory once and start workflows for new pushes."""
        limit = trio.CapacityLimiter(CONCURRENT_POLLS_MAX)
        async with trio.open_nursery() as nursery:
            for watched in self._list:
                nursery.start_soon(self._try_poll, watched.directory, limit)

    async def _try_poll(self, directory: str, limit: trio.CapacityLimiter) -> None:
        async with limit:
            try:
                await self._poll(directory)
                problem = ""
            except UserError as error:
                problem = error.message
        if problem and self._problems.get(directory) != problem:
            log.warning("cannot read watched repository", directory=directory, reason=problem)
        self._problems[directory] = problem
        self._polled_at[directory] = unix_ms()

    async def _poll(self, directory: str) -> None:
        """Start workflows for the pushes since the last poll, and only then record the refs as seen."""
        watched = self._list.get(directory)
        if watched is None:
            return
        repository = await open_repository(Path(directory))
        refs = await read_refs(repository)
        if refs == watched.refs and directory in self._default_branches:
            return
        default = await find_default_branch(repository, refs)
        bound_names = watched.bound_names or list_repository_names(directory, await repository.read_origin_url())
        workflows = self._create_workflows(repository, replace(watched, bound_names=bound_names), default)
        problems: dict[str, UserError] = {}
        for ref in [ref for ref in iter_pushed_refs(watched.refs, refs) if _is_watched_ref(watched, ref)]:
            try:
                await workflows.handle_push(await read_push(repository, ref, watched.refs, refs))
            except TRANSIENT_ERRORS as error:  # retry on the next poll, without blocking the other refs
                problems[ref] = error
        head = refs.get(BRANCH + default)
        if head is not None and head != watched.refs.get(BRANCH + default):
            await workflows.register(head)
        self._default_branches[directory] = default
        unseen = {ref: watched.refs[ref] for ref in problems if ref in watched.refs}
        seen = {ref: commit for ref, commit in refs.items() if ref not in problems}
        async with self._save_lock:
            if self._list.get(directory) == watched:  # the directory may have been unwatched in the meantime
                await trio.to_thread.run_sync(
                    self._list.put, replace(watched, refs=seen | unseen, bound_names=bound_names)
                )
        for problem in problems.values():
            raise problem

    def _create_workflows(self, repository: GitRepository, watched: WatchEntry, default: str) -> CommitWorkflows:
        name, bound_names = watched.repository, watched.bound_names
        return CommitWorkflows(repository, name, bound_names, default, self._registered, self._blobs, self._staging_dir)

    # -- user commands --

    async def watch(self, directory: str, name: str, branches: Sequence[str]) -> RepositoryView:
        """Start watching a directory. Existing commits trigger nothing. Raise UserError on failure."""
        for pattern in branches:
            if problem := validate_pattern(pattern):
                raise UserError(problem, "see the GitHub Actions documentation on filter patterns")
        repository = await open_repository(Path(directory))
        refs = await read_refs(repository)
        default = await find_default_branch(repository, refs)
        bound_names = list_repository_names(directory, await repository.read_origin_url())
        watched = WatchEntry(
            directory, name or await derive_repository_name(repository), tuple(branches), refs, bound_names
        )
        if (head := refs.get(BRANCH + default)) is not None:
            await self._create_workflows(repository, watched, default).register(head)
        async with self._save_lock:
            await trio.to_thread.run_sync(self._list.put, watched)
        self._default_branches[directory] = default
        return self._build_view(watched)

    async def unwatch(self, directory: str) -> None:
        """Stop watching a directory and unregister its workflows. Raise NotFound if it is not watched."""
        async with self._save_lock:
            watched = self._list.get(directory)
            was_removed = await trio.to_thread.run_sync(self._list.remove, directory)
        if watched is None or not was_removed:
            raise NotFound(
                f"{directory} is not watched", "run `coterie repository list` to see the watched directories"
            )
        await self._registered.unregister_stale(f"{watched.repository}:", ())

    def list_watched(self) -> tuple[RepositoryView, ...]:
        """Return the watched directories and the result of their last poll."""
        return tuple(self._build_view(entry) for entry in self._list)

    def _build_view(self, watched: WatchEntry) -> RepositoryView:
        polled_at = self._polled_at.get(watched.directory)
        return RepositoryView(
            directory=watched.directory,
            repository=watched.repository,
            branches=watched.branches,
            default_branch=self._default_branches.get(watched.directory, ""),
            refs=len(watched.refs),
            looked_at=None if polled_at is None else format_rfc3339(polled_at),
            problem=self._problems.get(watched.directory, ""),
            bound_names=watched.bound_names,
        )


def _is_watched_ref(watched: WatchEntry, ref: str) -> bool:
    """Return whether a ref is a tag, or a branch that matches the entry's patterns."""
    if not ref.startswith(BRANCH) or not watched.branches:
        return True
    return find_including_pattern(watched.branches, ref.removeprefix(BRANCH)) is not None


async def derive_repository_name(repository: GitRepository) -> str:
    """Return the `owner/name` of the origin remote, or the directory name if there is none."""
    if origin := parse_repository_slug(await repository.read_origin_url()):
        return origin
    git_dir = repository.git_dir
    return (git_dir.parent if git_dir.name == ".git" else git_dir).name.removesuffix(".git")


async def find_default_branch(repository: GitRepository, refs: Refs) -> str:
    """Return the branch that a new clone would check out.

    For a bare repository, this is HEAD. For a clone, it is the HEAD of `origin`.
    """
    bare = await repository.is_bare()
    if not bare and (remote := await repository.query_line("symbolic-ref", "-q", "refs/remotes/origin/HEAD")):
        return remote.removeprefix("refs/remotes/origin/")
    candidates = () if bare else (name for name in _COMMON_DEFAULT_BRANCHES if BRANCH + name in refs)
    head = await repository.query_line("symbolic-ref", "-q", "HEAD") or ""
    return next(iter(candidates), head.removeprefix(BRANCH))
