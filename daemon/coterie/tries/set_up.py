"""Observes what a set-up adds to the source tree, and whether it leaves a server running."""

import os
from contextlib import suppress
from itertools import product
from pathlib import Path

from coterie.sandbox.hosted_paths import ENGINE_RUNTIME_DIR
from coterie.source.walker import walk
from coterie.tries.processes import list_orphans
from coterie.tries.tree import BYTECODE_DIR, iter_ancestry


class SetUp:
    """Create it before the set-up, in the checkout `top`, and call `finish` if there was one."""

    def __init__(self, top: Path) -> None:
        self.top = top
        self.travelled = {name for name, _ in walk(top)}
        """The files and directories of the source tree."""
        self.shared: set[str] = set()
        """The topmost names of what tries share and may change: the set-up's directories, and its servers' files."""
        self._servers: set[int] = set()
        self._earlier_processes = list_orphans()

    @property
    def has_server(self) -> bool:
        return bool(self._servers)

    @property
    def has_outside_user(self) -> bool:
        """Whether a server or a container can use the checkout at any time."""
        return self.has_server or has_container_engine_started()

    def finish(self) -> None:
        self._servers = list_orphans() - self._earlier_processes
        for name, is_directory in walk(self.top, "", lambda name: os.path.dirname(name) in self.shared):
            is_new = name not in self.travelled and BYTECODE_DIR not in name.split("/")
            if is_new and (is_directory or self.has_server):
                self.shared.add(name)

    def is_shared(self, name: str) -> bool:
        if self._servers and name not in self.travelled and f"{self.top}/{name}" in self._list_server_logs():
            self.shared.add(name)
        return bool(self.shared) and not self.shared.isdisjoint(iter_ancestry(name))

    def _list_server_logs(self) -> list[str]:
        """In `server >log &`, the shell's child opens the file, which can be after the set-up has ended."""
        logs: list[str] = []
        for pid, descriptor in product(self._servers, (1, 2)):
            with suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # it has ended, or is not dumpable
                logs.append(os.readlink(f"/proc/{pid}/fd/{descriptor}"))
        return logs


def has_container_engine_started() -> bool:
    """The job's engine starts on first use, and then keeps its files there."""
    return os.path.isdir(ENGINE_RUNTIME_DIR) and bool(os.listdir(ENGINE_RUNTIME_DIR))
