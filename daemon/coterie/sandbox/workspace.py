"""The folders of one attempt: made fresh, and removed with all that the steps left in them."""

import os
import re
import tempfile
from collections.abc import AsyncGenerator, Generator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Final

import trio

from coterie.sandbox.untrusted_files import is_small, remove_tree
from coterie.system.disk import disk_errors


@dataclass(frozen=True, slots=True)
class Workspace:
    """The folders of one attempt. `files` holds scripts, environment files and the event; the rest belongs to steps."""

    root: Path

    @property
    def source(self) -> Path:
        """GITHUB_WORKSPACE."""
        return self.root / "workspace"

    @property
    def home(self) -> Path:
        """HOME: a step's dot files neither meet the user's nor stay."""
        return self.root / "home"

    @property
    def temp(self) -> Path:
        """RUNNER_TEMP and TMPDIR."""
        return self.root / "tmp"

    @property
    def system_temp(self) -> Path:
        """The /tmp of steps that have one of their own."""
        return self.root / "system-tmp"

    @property
    def tools(self) -> Path:
        """RUNNER_TOOL_CACHE."""
        return self.root / "tools"

    @property
    def actions(self) -> Path:
        """The actions of other repositories."""
        return self.root / "actions"

    @property
    def files(self) -> Path:
        """The files that the runner and the steps exchange."""
        return self.root / "workflow"


class Workspaces:
    """Gives out the workspaces below `work_dir`: 1, 2 and so on.

    The names are used again, so that a job mostly finds itself where it was the last time: tools name their caches by
    absolute paths below HOME. And they are short: sockets below TMPDIR have 107 bytes for their path.
    """

    def __init__(self, work_dir: Path) -> None:
        self._work_dir = work_dir
        self._taken: set[Path] = set()

    @contextmanager
    def one(self) -> Generator[Workspace]:
        """The first that no other job has, and that no other job has left behind."""
        places = (self._work_dir / str(number) for number in count(1))
        root = next(place for place in places if place not in self._taken and not place.exists())
        self._taken.add(root)
        try:
            yield Workspace(root)
        finally:
            self._taken.remove(root)


def make_workspace(workspace: Workspace) -> None:
    """Makes the folders, empty. Raises DiskFailed."""
    with disk_errors(workspace.root):
        if workspace.root.exists():
            remove_tree(workspace.root)
        for folder in (
            workspace.source,
            workspace.home,
            workspace.temp,
            workspace.tools,
            workspace.actions,
            workspace.files,
        ):
            folder.mkdir(parents=True, mode=0o700)
        workspace.system_temp.mkdir()
        workspace.system_temp.chmod(0o1777)


_NAME: Final = re.compile(r"(?!\.\.?$)[\w.-]{1,100}", re.ASCII)
"""How GitHub lets repositories be called."""


def link_by_name(workspace: Workspace, repository: str) -> None:
    """Lets scripts go to `../thing` in the repository ann/thing: GitHub names the workspace after it.

    The folder itself cannot bear the name, since actions in containers find it as /github/workspace. Called once all
    other folders are there: none of them gives way to the link.
    """
    name = repository.rpartition("/")[2]
    if _NAME.fullmatch(name) and not os.path.lexists(workspace.root / name):
        (workspace.root / name).symlink_to(workspace.source.name)


REMOVED: Final = "removed"


class Removal:
    """Removes workspaces; a large one in the background, where there is one, so that its job need not wait for it.

    With `leaves_large` those remain in the folder REMOVED, for who comes after this process.
    """

    def __init__(self, work_dir: Path, leaves_large: bool = False) -> None:
        self._aside = work_dir / REMOVED
        self._leaves_large = leaves_large
        self._background: trio.Nursery | None = None

    @asynccontextmanager
    async def in_background(self) -> AsyncGenerator[None]:
        """While it is open, large workspaces are removed beside the jobs, those of before first."""
        async with trio.open_nursery() as nursery:
            self._background = nursery
            for leftover in self._leftovers():
                nursery.start_soon(_remove_later, leftover)
            try:
                yield
            finally:
                self._background = None
                nursery.cancel_scope.cancel()

    def set_aside(self, root: Path) -> Path:
        """Makes room where a folder was; it remains to be removed."""
        self._aside.mkdir(exist_ok=True, mode=0o700)
        aside = Path(tempfile.mkdtemp(dir=self._aside))
        return root.rename(aside / root.name)

    async def remove_leftover(self, root: Path) -> None:
        """Removes what another process left here, or sets it aside for the background."""
        if root == self._aside:
            return
        if await trio.to_thread.run_sync(is_small, root):
            await trio.to_thread.run_sync(remove_tree, root)
        else:
            self.set_aside(root)

    def _leftovers(self) -> list[Path]:
        return list(self._aside.iterdir()) if self._aside.is_dir() else []

    async def remove(self, workspace: Workspace) -> None:
        """Removes the folders, also while the caller is being cancelled."""
        with trio.CancelScope(shield=True):
            can_wait = self._leaves_large or self._background is not None
            if not can_wait or await trio.to_thread.run_sync(is_small, workspace.root):
                await trio.to_thread.run_sync(remove_tree, workspace.root)
                return
            aside = self.set_aside(workspace.root).parent
            if self._background is not None:
                self._background.start_soon(_remove_later, aside)


async def _remove_later(folder: Path) -> None:
    """Removes what was set aside. What cannot be removed now may be when the daemon starts again."""
    try:
        await trio.to_thread.run_sync(remove_tree, folder, abandon_on_cancel=True)
    except OSError as error:
        import structlog  # takes longer than many a job

        log = structlog.get_logger(__name__)
        log.warning("a workspace cannot be removed", folder=str(folder), reason=str(error))
