"""Evicts the records of a run from memory and reloads them on demand. `loaded_runs.py` decides when to evict.

This is transparent to callers: accessing any record reloads all records of the run.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Any, Final

from coterie_protocols.encoding import Cid, event_cid_from_digest, get_event_digest
from coterie_protocols.scheduling.runs.run_summary import RunOutcome

DIGEST_BYTES: Final = 32


class DroppableRecords(ABC):
    """Base class whose attributes set by `_init_records` can be evicted and rebuilt from their events."""

    def __init__(self, reload: Callable[[Any], None]) -> None:
        """`reload` must apply all events of the run again. It is called on the first access to an evicted attribute."""
        self.is_loaded = True
        """Whether the records are in memory."""
        self._reload = reload
        self._stored = b""
        self._digest: bytes | None = None
        self._outcome: RunOutcome | None = None
        self._init_records()

    @abstractmethod
    def _init_records(self) -> None:
        """Initialize the records as empty."""

    @abstractmethod
    def _list_events(self) -> list[Cid]:
        """Return the events that the records were built from, parents first."""

    if not TYPE_CHECKING:  # with `__getattr__`, a type checker would accept any attribute name

        def __getattr__(self, name: str) -> Any:
            if name not in self._get_record_names():
                raise AttributeError(f"a run has no attribute {name!r}")
            self.load()
            return getattr(self, name)

    def load(self) -> None:
        """Reload the records if they are not in memory."""
        if not self.is_loaded:
            cached = self._digest, self._outcome
            self._init_records()
            self.is_loaded = True
            self._reload(self)
            self._digest, self._outcome = cached

    def _drop_records(self) -> None:
        self._stored = b"".join(map(get_event_digest, self._list_events()))
        self.is_loaded = False
        for name in self._get_record_names():
            delattr(self, name)

    @classmethod
    @cache
    def _get_record_names(cls) -> frozenset[str]:
        """Return the names of the attributes that `_init_records` sets, which are absent after eviction."""
        blank = cls.__new__(cls)
        blank._init_records()
        return frozenset(vars(blank))

    def get_stored_events(self) -> list[Cid]:
        """Return the events of a run whose records were evicted, parents first."""
        return [
            event_cid_from_digest(self._stored[offset : offset + DIGEST_BYTES])
            for offset in range(0, len(self._stored), DIGEST_BYTES)
        ]
