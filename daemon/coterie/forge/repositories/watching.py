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

from coterie.cluster.triggers.registered import RegisteredWorkflows
from coterie.cluster.triggers.views import RepositoryView
from coterie.forge.repositories.commit_workflows import PASSING, CommitWorkflows
from coterie.forge.repositories.git import Repository, open_repository
from coterie.forge.repositories.pushes import BRANCH, Refs, moved, read_push, read_refs
from coterie.forge.repositories.watch_list import Watched, WatchList
from coterie.ports.blobs import Blobs
from coterie.source.git.git_command import repository_in
from coterie.source.git.repository_names import names_of
from coterie.system.wall_clock import rfc3339, unix_ms
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.workflow.filter_pattern import included, pattern_problem

LOOKS_AT_ONCE: Final = 4
_USUAL: Final = ("main", "master")

log = structlog.get_logger(__name__)


class WatchedRepositories:
    """The poller of this daemon's watched repositories. Commits are archived in `staging_dir`."""

    def __init__(
        self,
        watch_list: WatchList,
        registered: RegisteredWorkflows,
        blobs: Blobs,
        staging_dir: Path,
        interval_s: float,
    ) -> None:
        self._list = watch_list
        self._registered = registered
        self._blobs = blobs
        self._folder = staging_dir
        self._interval_s = interval_s
        self._saving = trio.Lock()
        self._looked_at: dict[str, int] = {}
        self._problems: dict[str, str] = {}
        self._defaults: dict[str, str] = {}

    async def run(self) -> None:
        """Poll every directory each `interval_s` seconds until cancelled."""
        shutil.rmtree(self._folder, ignore_errors=True)  # partial archives left by a killed daemon
        self._folder.mkdir(mode=0o700, parents=True)
        while True:
            await self.look_at_all()
            await trio.sleep(self._interval_s)

    async def look_at_all(self) -> None:
        """Poll every directory once and start workflows for new pushes."""
        limit = trio.CapacityLimiter(LOOKS_AT_ONCE)
        async with trio.open_nursery() as nursery:
            for watched in self._list:
                nursery.start_soon(self._try_to_look, watched.directory, limit)

    async def _try_to_look(self, directory: str, limit: trio.CapacityLimiter) -> None:
        async with limit:
            try:
                await self._look(directory)
                problem = ""
            except UserError as error:
                problem = error.message
        if problem and self._problems.get(directory) != problem:
            log.warning("cannot read watched repository", directory=directory, reason=problem)
        self._problems[directory] = problem
        self._looked_at[directory] = unix_ms()

    async def _look(self, directory: str) -> None:
        """Start workflows for the pushes since the last poll, and only then record the refs as seen."""
        watched = self._list.get(directory)
        if watched is None:
            return
        repository = await open_repository(Path(directory))
        refs = await read_refs(repository)
        if refs == watched.refs and directory in self._defaults:
            return
        default = await default_branch(repository, refs)
        bound_names = watched.bound_names or names_of(directory, await repository.origin())
        workflows = self._workflows(repository, replace(watched, bound_names=bound_names), default)
        problems: dict[str, UserError] = {}
        for ref in [ref for ref in moved(watched.refs, refs) if _counts(watched, ref)]:
            try:
                await workflows.push(await read_push(repository, ref, watched.refs, refs))
            except PASSING as error:  # retry on the next poll, without blocking the other refs
                problems[ref] = error
        head = refs.get(BRANCH + default)
        if head is not None and head != watched.refs.get(BRANCH + default):
            await workflows.register(head)
        self._defaults[directory] = default
        unseen = {ref: watched.refs[ref] for ref in problems if ref in watched.refs}
        seen = {ref: commit for ref, commit in refs.items() if ref not in problems}
        async with self._saving:
            if self._list.get(directory) == watched:  # the directory may have been unwatched in the meantime
                await trio.to_thread.run_sync(
                    self._list.put, replace(watched, refs=seen | unseen, bound_names=bound_names)
                )
        for problem in problems.values():
            raise problem

    def _workflows(self, repository: Repository, watched: Watched, default: str) -> CommitWorkflows:
        name, bound_names = watched.repository, watched.bound_names
        return CommitWorkflows(repository, name, bound_names, default, self._registered, self._blobs, self._folder)

    # -- user commands --

    async def watch(self, directory: str, name: str, branches: Sequence[str]) -> RepositoryView:
        """Start watching a directory. Existing commits trigger nothing. Raise UserError on failure."""
        for pattern in branches:
            if problem := pattern_problem(pattern):
                raise UserError(problem, "see the GitHub Actions documentation on filter patterns")
        repository = await open_repository(Path(directory))
        refs = await read_refs(repository)
        default = await default_branch(repository, refs)
        bound_names = names_of(directory, await repository.origin())
        watched = Watched(directory, name or await name_of(repository), tuple(branches), refs, bound_names)
        if (head := refs.get(BRANCH + default)) is not None:
            await self._workflows(repository, watched, default).register(head)
        async with self._saving:
            await trio.to_thread.run_sync(self._list.put, watched)
        self._defaults[directory] = default
        return self._view(watched)

    async def unwatch(self, directory: str) -> None:
        """Stop watching a directory and unregister its workflows. Raise NotFound if it is not watched."""
        async with self._saving:
            watched = self._list.get(directory)
            was_removed = await trio.to_thread.run_sync(self._list.remove, directory)
        if watched is None or not was_removed:
            raise NotFound(
                f"{directory} is not watched", "run `coterie repository list` to see the watched directories"
            )
        await self._registered.keep(f"{watched.repository}:", ())

    def watched(self) -> tuple[RepositoryView, ...]:
        """Return the watched directories and the result of their last poll."""
        return tuple(self._view(entry) for entry in self._list)

    def _view(self, watched: Watched) -> RepositoryView:
        polled_at = self._looked_at.get(watched.directory)
        return RepositoryView(
            directory=watched.directory,
            repository=watched.repository,
            branches=watched.branches,
            default_branch=self._defaults.get(watched.directory, ""),
            refs=len(watched.refs),
            looked_at=None if polled_at is None else rfc3339(polled_at),
            problem=self._problems.get(watched.directory, ""),
            bound_names=watched.bound_names,
        )


def _counts(watched: Watched, ref: str) -> bool:
    """Return whether a ref is a tag, or a branch that matches the entry's patterns."""
    if not ref.startswith(BRANCH) or not watched.branches:
        return True
    return included(watched.branches, ref.removeprefix(BRANCH)) is not None


async def name_of(repository: Repository) -> str:
    """Return the `owner/name` of the origin remote, or the directory name if there is none."""
    if origin := repository_in(await repository.origin()):
        return origin
    git_dir = repository.git_dir
    return (git_dir.parent if git_dir.name == ".git" else git_dir).name.removesuffix(".git")


async def default_branch(repository: Repository, refs: Refs) -> str:
    """Return the branch that a new clone would check out: HEAD of a bare repository, or the origin's HEAD of a
    clone.
    """
    bare = await repository.is_bare()
    if not bare and (remote := await repository.find("symbolic-ref", "-q", "refs/remotes/origin/HEAD")):
        return remote.removeprefix("refs/remotes/origin/")
    candidates = () if bare else (name for name in _USUAL if BRANCH + name in refs)
    head = await repository.find("symbolic-ref", "-q", "HEAD") or ""
    return next(iter(candidates), head.removeprefix(BRANCH))
