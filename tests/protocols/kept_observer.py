"""Keeps what an observer knows at one moment, so that many histories can go on from there."""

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
"""Copies share objects of these types, which refer to no others but each other."""
CLOCK, STATE = -1, -2


class KeptObserver:
    """An observer as it was when this was made."""

    def __init__(self, observer: Observer) -> None:
        self._coterie, self._stored = observer.clock.coterie, dict(observer.stored)
        file = BytesIO()
        writer = _Writer(file)
        writer.dump((observer.clock.export_state(), vars(observer.state)))
        self._data, self._shared = file.getvalue(), writer.shared

    def go_on(self) -> Observer:
        """Another observer that knows the same."""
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

    def persistent_id(self, each: object) -> int | None:
        """The place of a shared object; None for one that is copied."""
        if isinstance(each, Clock):
            return CLOCK
        if isinstance(each, State):
            return STATE
        if not isinstance(each, NEVER_CHANGE):
            return None
        self.shared.append(each)
        return len(self.shared) - 1


class _Reader(Unpickler):
    def __init__(self, data: bytes, shared: list[object], observer: Observer) -> None:
        super().__init__(BytesIO(data))
        self._found = [*shared, observer.state, observer.clock]  # STATE and CLOCK count from the end

    def persistent_load(self, place: int) -> object:
        """What stands at a place."""
        return self._found[place]
