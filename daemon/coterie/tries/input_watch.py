"""Reports which inputs of a list have been used by anything but the tries of their own items. See inotify(7).

A watch on the file could not tell who has opened it, because all overlays share that file. The directories of a tree
belong to one lane, whose tries run one after the other. So each lane watches the directories of the inputs in its own
tree, and an event there is that of its current try.
"""

import os
import select
import threading
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from coterie.sandbox.processes.system_calls import LIBC, check_result
from coterie.tries.inotify import OVERFLOW, READ_BYTES, iter_events
from coterie.tries.tree import BYTECODE_DIR

_EVENTS: Final = 0x20 | 0x40 | 0x80 | 0x200 | 0x800
"""OPEN, MOVED_FROM, MOVED_TO, DELETE and MOVE_SELF."""
_DETACHED: Final = 0x800 | 0x8000
"""MOVE_SELF and IGNORED, after which another directory can have the watched path."""


@dataclass(slots=True)
class _Lane:
    own: str = ""
    """The input of the try that has begun last."""
    device: int | None = None
    """That of the watched tree, or None if it needs new watches. An overlay gets them again after each mount."""


class InputWatch:
    """Each thread is a lane. `report` gets each used input once. The caller must serialize the calls."""

    def __init__(self, inputs: Iterable[str], report: Callable[[str], None]) -> None:
        self._unused = set(inputs)
        self._report = report
        self._directories = {name.rpartition("/")[0] for name in self._unused}
        self._lanes: dict[threading.Thread, _Lane] = {}
        self._watches: dict[int, tuple[_Lane, str]] = {}
        self._descriptor: int | None = None
        self._poller = select.poll()

    def _get_lane(self) -> _Lane:
        return self._lanes.setdefault(threading.current_thread(), _Lane())

    def begin_try(self, top: Path, own: str) -> None:
        """The events until now are those of the previous try, and of the reset that has undone it."""
        self.read_events()
        if not self._unused:
            return
        lane = self._get_lane()
        lane.own = own and os.path.relpath(os.path.realpath(top / own), os.path.realpath(top))
        try:
            self._watch(lane, top)
        except OSError:  # a limit of inotify, or the set-up has removed a directory
            self._count(list(self._unused))

    def _watch(self, lane: _Lane, top: Path) -> None:
        device = top.stat().st_dev
        if lane.device == device:
            return
        if self._descriptor is None:
            self._descriptor = check_result(LIBC.inotify_init1(os.O_CLOEXEC | os.O_NONBLOCK), "inotify_init1")
            self._poller.register(self._descriptor, select.POLLIN)
        for directory in self._directories:
            number = LIBC.inotify_add_watch(self._descriptor, os.fsencode(f"{top}/{directory}"), _EVENTS)
            self._watches[check_result(number, directory)] = (lane, directory)
        lane.device = device

    def remove_own_bytecode(self, top: Path) -> None:
        """Bytecode outlives a try. With it, a later one could import this try's input without opening that."""
        own = Path(self._get_lane().own)
        if own.suffix != ".py" or str(own) not in self._unused:
            return
        cache = top / own.parent / BYTECODE_DIR
        for name in os.listdir(cache) if cache.is_dir() else ():
            if name.startswith(f"{own.stem}."):
                (cache / name).unlink()

    def add(self, names: Iterable[str]) -> None:
        """Count the files that this lane has used without an event."""
        own = self._get_lane().own
        self._count(name for name in names if name != own)

    def read_events(self) -> None:
        while self._descriptor is not None and self._poller.poll(0):
            for event in iter_events(os.read(self._descriptor, READ_BYTES)):
                if event.mask & OVERFLOW:
                    self._count(list(self._unused))
                    continue
                lane, directory = self._watches[event.watch]
                name = os.path.join(directory, event.name)
                if event.mask & _DETACHED:
                    lane.device = None
                elif name != lane.own:
                    self._count([name])

    def _count(self, names: Iterable[str]) -> None:
        for name in names:
            if name in self._unused:
                self._unused.remove(name)
                self._report(name)

    def stop(self) -> None:
        """Watch no tree until the next `begin_try`."""
        self.read_events()
        if self._descriptor is not None:
            self._poller.unregister(self._descriptor)
            os.close(self._descriptor)
        self._descriptor = None
        self._watches.clear()
        self._lanes.clear()
