"""Moves a workspace with fixed paths to where action containers expect it.

An action container mounts only the job's root, because steps can replace any directory under it with a symlink. The
workspace must therefore be the directory `workspace` in the root. A symlink is not enough: `find` would not follow it.
"""

import os
from collections.abc import Generator
from contextlib import ExitStack, contextmanager

from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.sandbox.workspace import Workspace
from coterie.system.directories import open_directory


class WorkspaceMover:
    """Keeps the workspace in the job's root for as long as at least one action container is running."""

    def __init__(self, workspace: Workspace) -> None:
        self._workspace = workspace
        self._container_count = 0
        self._undo = ExitStack()

    @contextmanager
    def move_to_root(self) -> Generator[None]:
        """Move the workspace for the duration of the block. Raise JobStepFailed on failure."""
        if not self._container_count and self._workspace.has_fixed_paths:
            with _report_errors():
                self._undo.enter_context(_move(self._workspace))
        self._container_count += 1
        try:
            yield
        finally:
            self._container_count -= 1
            if not self._container_count:
                with _report_errors():
                    self._undo.close()


@contextmanager
def _move(workspace: Workspace) -> Generator[None]:
    """Move the workspace, leaving a symlink for background processes."""
    destination, name = Workspace(workspace.root).source, workspace.name
    with open_directory(workspace.root, workspace.source.parent.relative_to(workspace.root).parts) as parent:
        os.rename(name, destination, src_dir_fd=parent)
        os.symlink(destination, name, dir_fd=parent)
        yield
        os.unlink(name, dir_fd=parent)
        os.rename(destination, name, dst_dir_fd=parent)


@contextmanager
def _report_errors() -> Generator[None]:
    try:
        yield
    except OSError as error:
        raise JobStepFailed(f"cannot move the workspace for the action's container: {error.strerror}") from None
