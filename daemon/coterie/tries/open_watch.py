"""Tells which files of the source tree the set-up and the tries have opened. See inotify(7).

Each file has its own watch, which fires once. Unlike the watch of a directory, it follows the file through links
and mounts, and repeated opens cost nothing. An event does not say who has caused it, so a tree must not be watched
while Coterie copies it. Whatever is in doubt counts as opened.
"""

import errno
import os
import re
import select
import threading
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Final

from coterie.lists.opened import UNOBSERVED, OpenedFiles, encode_name
from coterie.sandbox.processes.system_calls import LIBC, check_result
from coterie.source.walker import IsSkipped, walk
from coterie.tries.inotify import OVERFLOW, READ_BYTES, iter_events
from coterie.tries.input_watch import InputWatch
from coterie.tries.tree import BYTECODE_DIR

WATCHES_MAX: Final = 250_000
"""For all trees together. Each keeps about a kilobyte of the kernel's memory in use."""
_FLAGS: Final = 0x2000000 | 0x20000000 | 0x80000000
"""DONT_FOLLOW, MASK_ADD and ONESHOT. Without the second, a watch that is added again can miss an event."""
_MOVE_SELF: Final = 0x800
_USES: Final = 0x2 | 0x4 | 0x20 | 0x400 | _MOVE_SELF
"""Also MODIFY, ATTRIB, OPEN and DELETE_SELF. A new or removed hard link is an ATTRIB."""


class OpenWatch:
    """Create it in the unchanged source tree `top`. What `is_skipped` is never reported.

    One of the `inputs` is reported only if the set-up or a try of another item has used it.

    One instance serves all lanes, because a user may have only 128. Any thread may call the methods.
    """

    def __init__(self, top: Path, is_skipped: IsSkipped, inputs: Collection[str] = ()) -> None:
        self._lock = threading.Lock()
        self._opened = OpenedFiles()
        self._is_observing = True
        self._inputs = InputWatch(inputs, self._report)
        self._unopened: set[str] = set()
        self._directories = {""}
        self._implied: dict[str, list[str]] = {}
        """What counts as opened together with a file: the links to it, and the source of bytecode."""
        self._descriptor: int | None = None
        self._poller = select.poll()
        self._watches: dict[int, list[str]] = {}
        """The names of the file or directory of each watch that has not fired."""
        for name, is_directory in walk(top, "", lambda name: name in inputs or is_skipped(name)):
            (self._directories if is_directory else self._unopened).add(name)
        self._find_implied(os.path.realpath(top))

    def _find_implied(self, top: str) -> None:
        """Following a link causes no event, and Python only calls `stat` on a module that has valid bytecode.

        A link that leads to no watched file counts from the start, because nothing would show that it was used.
        """
        unwatchable: list[str] = []
        for name in self._unopened:
            directory, _, base = name.rpartition("/")
            if directory.endswith(BYTECODE_DIR) and base.endswith(".pyc"):
                source = os.path.join(os.path.dirname(directory), f"{base.partition('.')[0]}.py")
                self._implied.setdefault(name, []).append(source)
            if os.path.islink(f"{top}/{name}"):
                target = os.path.relpath(os.path.realpath(f"{top}/{name}"), top)
                is_watched = target in self._unopened and not os.path.islink(f"{top}/{target}")
                (self._implied.setdefault(target, []) if is_watched else unwatchable).append(name)
        self._count(unwatchable)

    def watch(self, top: Path) -> None:
        """Start to watch the source tree, or a copy of it."""
        with self._lock:
            try:
                self._add_watches(top, self._directories, _MOVE_SELF)
                self._add_watches(top, list(self._unopened), _USES)
            except OSError:  # a limit of inotify
                self._give_up()

    def _add_watches(self, top: Path, names: Iterable[str], events: int) -> None:
        if not self._is_observing:
            return
        if self._descriptor is None:
            self._descriptor = check_result(LIBC.inotify_init1(os.O_CLOEXEC | os.O_NONBLOCK), "inotify_init1")
            self._poller.register(self._descriptor, select.POLLIN)
        for name in names:
            if len(self._watches) >= WATCHES_MAX:
                raise OSError(errno.ENOSPC, "too many watches")
            try:
                number = LIBC.inotify_add_watch(self._descriptor, os.fsencode(f"{top}/{name}"), events | _FLAGS)
                self._watches.setdefault(check_result(number, name), []).append(name)
            except (FileNotFoundError, NotADirectoryError, PermissionError):  # the set-up has removed or locked it
                self._count_with_content(name)

    def require_events(self, lower: Path, overlay: Path) -> None:
        """Give up unless opening a file of an overlay fires the watch of its lower file, as it does since Linux 6.5.

        No tree is watched afterward.
        """
        self.stop()
        with self._lock:
            name = next((name for name in self._unopened if not os.path.islink(lower / name)), None)
            if name is None:
                return
            try:
                self._add_watches(lower, [name], _USES)
                os.close(os.open(overlay / name, os.O_RDONLY | os.O_NONBLOCK))
                has_fired = bool(self._poller.poll(0))
            except OSError:
                has_fired = False
            self._watches.clear()  # this event does not count
            if not has_fired:
                self._give_up()

    def begin_try(self, top: Path, own_input: str = "") -> None:
        """Call it in the thread that is about to run a try or the set-up in the tree `top`."""
        with self._lock:
            self._inputs.begin_try(top, own_input)

    def end_try(self, top: Path) -> None:
        """Call it in the same thread, before the tree is reset. Raise OSError."""
        with self._lock:
            self._inputs.remove_own_bytecode(top)

    def stop(self) -> None:
        """Keep what has been opened so far, and watch no tree until the next `watch`."""
        with self._lock:
            self._inputs.stop()
            self._read_events()
            self._close()

    def add(self, names: Collection[str]) -> None:
        """Count files that have been used without an event. Other names than those of source files are ignored."""
        with self._lock:
            self._count(names)
            self._inputs.add(names)

    def list_from(self, start: int) -> tuple[str, ...] | None:
        """Return the encoded names of the files that have been opened until now, without the first `start`."""
        with self._lock:
            self._read_events()
            self._inputs.read_events()
            if not self._opened.is_known:
                self._give_up()
            return self._opened.list_from(start)

    def _read_events(self) -> None:
        while self._descriptor is not None and self._poller.poll(0):
            for event in iter_events(os.read(self._descriptor, READ_BYTES)):
                for number in self._find_fired() if event.mask & OVERFLOW else [event.watch]:
                    for name in self._watches.pop(number, ()):
                        self._count_with_content(name)

    def _find_fired(self) -> set[int]:
        """An overflow loses nothing, because the kernel lists the watches that remain. See proc_pid_fdinfo(5)."""
        try:
            listing = Path(f"/proc/self/fdinfo/{self._descriptor}").read_text()
        except OSError:
            return set(self._watches)
        remaining = {int(number, 16) for number in re.findall(r"^inotify wd:(\w+)", listing, re.MULTILINE)}
        return self._watches.keys() - remaining

    def _count_with_content(self, name: str) -> None:
        """The files of a directory that is renamed get no events."""
        if name not in self._directories:
            self._count([name])
            return
        prefix = os.path.join(name, "")
        self._count([other for other in self._unopened if other.startswith(prefix)])

    def _count(self, names: Iterable[str]) -> None:
        for name in names:
            if name in self._unopened:
                self._unopened.remove(name)
                self._report(name)
                self._count(self._implied.get(name, ()))

    def _report(self, name: str) -> None:
        self._opened.add([encode_name(name)])

    def _give_up(self) -> None:
        """The inputs are still watched."""
        self._is_observing = False
        self._report(UNOBSERVED)
        self._close()

    def _close(self) -> None:
        """The limit of watches is for all programs of the user, so none is kept longer than it is needed."""
        if self._descriptor is not None:
            self._poller.unregister(self._descriptor)
            os.close(self._descriptor)
        self._descriptor = None
        self._watches.clear()
