"""The directories of one job attempt. They are created empty and removed with everything that the steps left."""

import os
import re
import tempfile
from collections.abc import AsyncGenerator, Generator, Iterable
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from functools import cached_property
from itertools import count
from pathlib import Path
from typing import Final

import trio

from coterie.sandbox.hosted_paths import HOSTED_HOME, HOSTED_SUPPORT, HOSTED_TOOL_CACHE, SYSTEM_TMP_NAME
from coterie.sandbox.untrusted_files import is_small_tree, remove_tree
from coterie.system.disk import translate_disk_errors

_REPOSITORY_NAME: Final = re.compile(r"(?!(?:\.\.?|_temp|_actions|_coterie)$)[\w.-]{1,100}", re.ASCII)
"""The repository names that GitHub allows, except those of the workspace's neighbors."""


@dataclass(frozen=True)
class Workspace:
    """The directories of one attempt.

    `files` holds scripts, environment files and the event payload. The other directories belong to the steps.

    A workspace with a `name` has *fixed paths*: the sandbox mounts its directories where GitHub's runners have them.
    `source` and `temp` are then inside `home`, because files cannot be renamed or hard-linked across mounts. The
    properties are always paths on the host, and `to_job` and `to_host` translate between the two views.
    """

    root: Path
    name: str = ""
    image_root: str = ""
    """The unpacked image that steps see as their root directory, if they run in one."""

    @property
    def has_fixed_paths(self) -> bool:
        return bool(self.name)

    def with_fixed_paths(self, repository: str) -> "Workspace":
        """Return this workspace with fixed paths, or unchanged if the machine lacks the directories to mount under."""
        if not all(os.path.isdir(os.path.dirname(path)) for path in (HOSTED_HOME, HOSTED_TOOL_CACHE)):
            return self
        name = repository.rpartition("/")[2]
        return Workspace(self.root, name if _REPOSITORY_NAME.fullmatch(name) else "workspace")

    @cached_property
    def mounts(self) -> tuple[tuple[str, str], ...]:
        """Pairs of a host directory and its fixed path, with parents first."""
        pairs = (
            (self.home, HOSTED_HOME),
            (self.actions, f"{HOSTED_HOME}/work/_actions"),
            (self.tools, HOSTED_TOOL_CACHE),
        )
        return tuple((str(directory), path) for directory, path in pairs) if self.name else ()

    def to_job(self, path: Path) -> Path:
        """Return the path at which steps see a host path."""
        return Path(translate_path(str(path), self.mounts))

    def to_host(self, text: str) -> str:
        """Translate a step's path or glob pattern to the host. Return other strings unchanged."""
        path = text.lstrip("!")
        # The root is mounted at its host path, which is under HOSTED_HOME if the daemon's user is named `runner`.
        pairs = ((str(self.root),) * 2, *((fixed, directory) for directory, fixed in reversed(self.mounts)))
        return text.removesuffix(path) + translate_path(path, pairs)

    @cached_property
    def job_source(self) -> Path:
        """GITHUB_WORKSPACE as steps see it."""
        return self.to_job(self.source)

    @cached_property
    def source(self) -> Path:
        """GITHUB_WORKSPACE."""
        return self.home / "work" / self.name / self.name if self.name else self.root / "workspace"

    @cached_property
    def home(self) -> Path:
        """HOME. A separate directory keeps a step's dotfiles temporary and apart from the user's dotfiles."""
        return self.root / "home"

    @cached_property
    def temp(self) -> Path:
        """RUNNER_TEMP and TMPDIR."""
        return self.home / "work" / "_temp" if self.name else self.root / "tmp"

    @cached_property
    def support(self) -> Path:
        """The directory for the commands and settings that Coterie adds to the job's environment."""
        return self.home / Path(HOSTED_SUPPORT).relative_to(HOSTED_HOME) if self.name else self.root

    @cached_property
    def system_temp(self) -> Path:
        """The directory that sandboxed steps see as /tmp."""
        return self.root / SYSTEM_TMP_NAME

    @cached_property
    def layers(self) -> Path:
        """The directory in which the sandbox stores the job's changes to the machine.

        It is outside `root`, which steps and containers can modify. Whoever can write to an overlay's layers can
        restore the files that the sandbox has deleted from it.
        """
        return self.root.with_name(f"{self.root.name}.layers")

    @cached_property
    def tools(self) -> Path:
        """RUNNER_TOOL_CACHE."""
        return self.root / "tools"

    @cached_property
    def actions(self) -> Path:
        """The directory for actions from other repositories."""
        return self.root / "actions"

    @cached_property
    def files(self) -> Path:
        """The directory for files that the runner and the steps exchange."""
        return self.root / "workflow"


def translate_path(text: str, pairs: Iterable[tuple[str, ...]]) -> str:
    """Replace the directory that `text` starts with, using the first matching pair of an old and a new directory."""
    for old, new in pairs:
        if text == old or text.startswith(old + "/"):
            return new + text[len(old) :]
    return text


class Workspaces:
    """An allocator of workspaces under `work_dir`, named 1, 2 and so on.

    Names are reused so that a job usually gets the same path as before, because tools key their caches by absolute
    paths under HOME. The names are short because the path of a socket under TMPDIR is limited to 107 bytes.
    """

    def __init__(self, work_dir: Path) -> None:
        self._work_dir = work_dir
        self._in_use: set[Path] = set()

    @contextmanager
    def allocate(self) -> Generator[Workspace]:
        """Reserve the first workspace that is not in use and does not exist on disk."""
        candidates = (self._work_dir / str(number) for number in count(1))
        root = next(candidate for candidate in candidates if candidate not in self._in_use and not candidate.exists())
        self._in_use.add(root)
        try:
            yield Workspace(root)
        finally:
            self._in_use.remove(root)


def make_workspace(workspace: Workspace) -> None:
    """Create the workspace's directories, empty. Raise DiskFailed on failure."""
    with translate_disk_errors(workspace.root):
        remove_tree(workspace.layers)
        remove_tree(workspace.root)
        for directory in (
            workspace.home,
            workspace.source,
            workspace.temp,
            workspace.tools,
            workspace.actions,
            workspace.files,
        ):
            directory.mkdir(parents=True, mode=0o700)
        workspace.support.mkdir(exist_ok=True)
        workspace.system_temp.mkdir()
        workspace.system_temp.chmod(0o1777)
        if workspace.has_fixed_paths:
            # The job's other users, as in `sudo -u`, use the fixed paths. The machine's would have to pass the root.
            workspace.root.chmod(0o700)
            for directory in (workspace.source, *workspace.source.parents[:3], workspace.temp, workspace.tools):
                directory.chmod(0o755)


def link_repository_name(workspace: Workspace, repository: str) -> None:
    """Create a symlink, named after the repository, that points to a workspace without fixed paths.

    GitHub names the workspace after the repository, so steps of acme/app may refer to it as `../app`. The directory
    itself cannot have that name, because container actions expect it at /github/workspace.

    Call this after creating all other directories, so that they take precedence over the symlink.
    """
    name = repository.rpartition("/")[2]
    if not workspace.name and _REPOSITORY_NAME.fullmatch(name) and not os.path.lexists(workspace.root / name):
        (workspace.root / name).symlink_to(workspace.source.name)


TRASH_DIR: Final = "removed"


class WorkspaceCleaner:
    """Removes workspaces. Within `run_in_background`, jobs do not wait for large workspaces to be removed.

    If `defer_large_removals` is true, large workspaces are left in TRASH_DIR for a later process to remove.
    """

    def __init__(self, work_dir: Path, defer_large_removals: bool = False) -> None:
        self._trash_dir = work_dir / TRASH_DIR
        self._defer_large_removals = defer_large_removals
        self._background: trio.Nursery | None = None

    @asynccontextmanager
    async def run_in_background(self) -> AsyncGenerator[None]:
        """Remove large workspaces in the background while the context is open.

        Workspaces that are already in the trash are removed too.
        """
        async with trio.open_nursery() as nursery:
            self._background = nursery
            for leftover in self._list_trash():
                nursery.start_soon(remove_or_warn, leftover)
            try:
                yield
            finally:
                self._background = None
                nursery.cancel_scope.cancel()

    def move_to_trash(self, root: Path) -> Path:
        """Move a directory to the trash, freeing its path, and return its new path."""
        self._trash_dir.mkdir(exist_ok=True, mode=0o700)
        trash_entry = Path(tempfile.mkdtemp(dir=self._trash_dir))
        return root.rename(trash_entry / root.name)

    async def remove_leftover(self, root: Path) -> None:
        """Remove a directory that another process left behind, or move it to the trash if it is large."""
        if root == self._trash_dir:
            return
        if await trio.to_thread.run_sync(is_small_tree, root):
            await trio.to_thread.run_sync(remove_tree, root)
        else:
            self.move_to_trash(root)

    def _list_trash(self) -> list[Path]:
        return list(self._trash_dir.iterdir()) if self._trash_dir.is_dir() else []

    async def remove(self, workspace: Workspace) -> None:
        """Remove a workspace. The call is shielded from cancellation."""
        with trio.CancelScope(shield=True):
            can_wait = self._defer_large_removals or self._background is not None
            directories = (workspace.layers, workspace.root)
            for directory in await trio.to_thread.run_sync(_remove_now, directories, can_wait):
                trash_entry = self.move_to_trash(directory).parent
                if self._background is not None:
                    self._background.start_soon(remove_or_warn, trash_entry)


def _remove_now(directories: Iterable[Path], keeps_large: bool) -> list[Path]:
    """Remove directories, and return those that were kept because they are large."""
    kept: list[Path] = []
    for directory in filter(os.path.lexists, directories):
        if keeps_large and not is_small_tree(directory):
            kept.append(directory)
        else:
            remove_tree(directory)
    return kept


async def remove_or_warn(directory: Path) -> None:
    """Remove an unused part of the work directory. A failure is retried when the daemon next starts."""
    try:
        await trio.to_thread.run_sync(remove_tree, directory, abandon_on_cancel=True)
    except OSError as error:
        import structlog  # lazy: the import takes longer than many jobs

        log = structlog.get_logger(__name__)
        log.warning("cannot remove a workspace", directory=str(directory), reason=str(error))
