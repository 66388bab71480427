"""Looks at the watched git directories again and again: a new commit or tag starts the workflows of that commit.

What a push starts is named by repository, ref and commit, so that it runs once in the coterie, however many machines
watch a clone, and also when this daemon is killed in the middle. What starts by other events than pushes (schedules,
dispatches, the ends of runs) is taken from the default branch and follows its changes, as on GitHub.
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
    """The watched directories of this daemon. `folder` is for commits that are being packed."""

    def __init__(
        self,
        watch_list: WatchList,
        registered: RegisteredWorkflows,
        blobs: Blobs,
        folder: Path,
        interval_s: float,
    ) -> None:
        self._list = watch_list
        self._registered = registered
        self._blobs = blobs
        self._folder = folder
        self._interval_s = interval_s
        self._saving = trio.Lock()
        self._looked_at: dict[str, int] = {}
        self._problems: dict[str, str] = {}
        self._defaults: dict[str, str] = {}

    async def run(self) -> None:
        """Looks at each directory every `interval_s` seconds, until cancelled."""
        shutil.rmtree(self._folder, ignore_errors=True)  # what an earlier daemon was packing when it was killed
        self._folder.mkdir(mode=0o700, parents=True)
        while True:
            await self.look_at_all()
            await trio.sleep(self._interval_s)

    async def look_at_all(self) -> None:
        """Starts what was pushed to any directory since it was last looked at."""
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
            log.warning("a watched repository cannot be read", directory=directory, reason=problem)
        self._problems[directory] = problem
        self._looked_at[directory] = unix_ms()

    async def _look(self, directory: str) -> None:
        """Starts what was pushed since the last look, and only then notes that it was seen."""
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
            except PASSING as error:  # it is looked at again, and the others are not held up
                problems[ref] = error
        head = refs.get(BRANCH + default)
        if head is not None and head != watched.refs.get(BRANCH + default):
            await workflows.register(head)
        self._defaults[directory] = default
        unseen = {ref: watched.refs[ref] for ref in problems if ref in watched.refs}
        seen = {ref: commit for ref, commit in refs.items() if ref not in problems}
        async with self._saving:
            if self._list.get(directory) == watched:  # it may have been taken off meanwhile
                await trio.to_thread.run_sync(
                    self._list.put, replace(watched, refs=seen | unseen, bound_names=bound_names)
                )
        for problem in problems.values():
            raise problem

    def _workflows(self, repository: Repository, watched: Watched, default: str) -> CommitWorkflows:
        name, bound_names = watched.repository, watched.bound_names
        return CommitWorkflows(repository, name, bound_names, default, self._registered, self._blobs, self._folder)

    # -- what the user wishes -------------------------------------------------------------------------------------

    async def watch(self, directory: str, name: str, branches: Sequence[str]) -> RepositoryView:
        """Watches a directory from now on: what is there already starts nothing. Raises UserError."""
        for pattern in branches:
            if problem := pattern_problem(pattern):
                raise UserError(problem, "see the filter patterns of GitHub Actions")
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
        """Watches it no longer, and takes off the workflows that were registered from it. Raises NotFound."""
        async with self._saving:
            watched = self._list.get(directory)
            is_gone = await trio.to_thread.run_sync(self._list.remove, directory)
        if watched is None or not is_gone:
            raise NotFound(f"{directory} is not watched", "see: coterie repository list")
        await self._registered.keep(f"{watched.repository}:", ())

    def watched(self) -> tuple[RepositoryView, ...]:
        """The directories, and what became of the last look."""
        return tuple(self._view(each) for each in self._list)

    def _view(self, watched: Watched) -> RepositoryView:
        looked_at = self._looked_at.get(watched.directory)
        return RepositoryView(
            directory=watched.directory,
            repository=watched.repository,
            branches=watched.branches,
            default_branch=self._defaults.get(watched.directory, ""),
            refs=len(watched.refs),
            looked_at=None if looked_at is None else rfc3339(looked_at),
            problem=self._problems.get(watched.directory, ""),
            bound_names=watched.bound_names,
        )


def _counts(watched: Watched, ref: str) -> bool:
    """Tags always count, branches if a pattern lets them in."""
    if not ref.startswith(BRANCH) or not watched.branches:
        return True
    return included(watched.branches, ref.removeprefix(BRANCH)) is not None


async def name_of(repository: Repository) -> str:
    """`owner/name` of its origin; without one what its folder is called."""
    if origin := repository_in(await repository.origin()):
        return origin
    folder = repository.git_dir
    return (folder.parent if folder.name == ".git" else folder).name.removesuffix(".git")


async def default_branch(repository: Repository, refs: Refs) -> str:
    """The branch that a new clone would have: of a bare repository its HEAD, of a clone that of its origin."""
    bare = await repository.is_bare()
    if not bare and (remote := await repository.find("symbolic-ref", "-q", "refs/remotes/origin/HEAD")):
        return remote.removeprefix("refs/remotes/origin/")
    usual = () if bare else (name for name in _USUAL if BRANCH + name in refs)
    head = await repository.find("symbolic-ref", "-q", "HEAD") or ""
    return next(iter(usual), head.removeprefix(BRANCH))
