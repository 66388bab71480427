"""Observer snapshots, from which many histories can continue."""

from io import BytesIO
from pickle import HIGHEST_PROTOCOL, Pickler, Unpickler
from typing import Final, get_args

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.ops import Op
from coterie_protocols.membership.authority import Member
from coterie_protocols.membership.role_history import AdminAction
from coterie_protocols.scheduling.state import State
from protocols.histories import Observer

NEVER_CHANGE: Final = (Event, Header, Member, AdminAction, *get_args(Op))
"""Immutable types that copies share. They refer only to each other."""
CLOCK, STATE = -1, -2


class ObserverSnapshot:
    """A snapshot of an observer."""

    def __init__(self, observer: Observer) -> None:
        self._coterie, self._stored = observer.clock.coterie, dict(observer.stored)
        file = BytesIO()
        writer = _Writer(file)
        writer.dump((observer.clock.export_state(), vars(observer.state)))
        self._data, self._shared = file.getvalue(), writer.shared

    def restore(self) -> Observer:
        """Return a new observer restored from the snapshot."""
        observer = Observer(self._coterie)
        observer.stored = dict(self._stored)
        clock, state = _Reader(self._data, self._shared, observer).load()
        vars(observer.clock).update(clock)
        vars(observer.state).update(state)
        return observer


class _Writer(Pickler):
    def __init__(self, file: BytesIO) -> None:
        super().__init__(file, HIGHEST_PROTOCOL)
        self.shared: list[object] = []

    def persistent_id(self, obj: object) -> int | None:
        """Return the index of a shared object, or None if the object must be copied."""
        if isinstance(obj, Clock):
            return CLOCK
        if isinstance(obj, State):
            return STATE
        if not isinstance(obj, NEVER_CHANGE):
            return None
        self.shared.append(obj)
        return len(self.shared) - 1


class _Reader(Unpickler):
    def __init__(self, data: bytes, shared: list[object], observer: Observer) -> None:
        super().__init__(BytesIO(data))
        self._found = [*shared, observer.state, observer.clock]  # STATE and CLOCK are negative indexes

    def persistent_load(self, index: int) -> object:
        """Return the shared object at an index."""
        return self._found[index]
