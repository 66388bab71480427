"""The event log of a program-local coterie, held in memory or in a file and validated like any other coterie's.

All program-local coteries share one genesis event, so any two can be merged.
"""

import hashlib
import os
import threading
from collections.abc import Generator, Iterable, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Final
from urllib.parse import quote

from coterie.p2p.ledger_file import LedgerFile
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.entering import enter_coterie, found_coterie, issue_certificate, join_op
from coterie_protocols.clock.event import Event, decode_event_untrusted
from coterie_protocols.clock.op_limits import within_limits
from coterie_protocols.clock.ops import MS_MAX, Join, Op, blobs_of
from coterie_protocols.encoding import Cid, cid_of_event
from coterie_protocols.formats.unixfs import cid_of_file
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.merkle_clock import MerkleClock

NAME_CHARS_MAX: Final = 64
FILE_CHARS_MAX: Final = 200

_FOUNDER: Final = SigningKey(hashlib.sha256(b"coterie.p2p").digest())
"""Founder key of all program-local coteries, used to admit every peer. It is public and provides no security."""


@cache
def genesis() -> Event:
    """Return the genesis event shared by all program-local coteries."""
    return found_coterie(_FOUNDER, "coterie.p2p", bytes(16), 0)


class Ledger:
    """Thread-safe store of events and the text payloads that they reference by CID.

    With a `file`, the ledger is persistent, and several processes can write to it one at a time as the same peer.
    """

    def __init__(self, name: str, file: Path | None = None) -> None:
        self.name = name
        self._names: dict[PeerId, str] = {}
        self._key = SigningKey(os.urandom(32))
        self._file = None if file is None else LedgerFile(file)
        self._texts: dict[Cid, str] = {}
        self._lock = threading.RLock()
        self._forget()

    @classmethod
    def kept(cls, name: str, directory: Path | None, kind: str = "") -> "Ledger":
        """Open the ledger for `name` and `kind` in `directory`, or an in-memory ledger if `directory` is None."""
        if directory is None:
            return cls(name)
        return cls(name, directory.absolute() / f"{quote(name, safe='')[:FILE_CHARS_MAX]}{kind and '.'}{kind}.db")

    @property
    def peer(self) -> PeerId:
        """The peer ID that signs this ledger's events."""
        return self._key.peer_id

    def name_of(self, peer: PeerId) -> str:
        """Return the name under which a peer joined."""
        return self.name if peer == self.peer else self._names[peer]

    @contextmanager
    def turn(self) -> Generator[None]:
        """Acquire exclusive access and load any events written by other processes. Reentrant."""
        with self._lock:
            if self._file is None or self._file.is_open:
                yield
                return
            with self._file.opened() as has_changed:
                if has_changed:
                    self._catch_up(self._file)
                yield

    def write(self, *ops: Op, texts: Iterable[str] = ()) -> Event:
        """Append an event together with the payloads that it references. The event is durable on return."""
        with self.turn(), self._all_or_nothing():
            join_events = [] if self.peer in self.clock.frontier else self._insert(self._entry())
            event = self.clock.append(self._key, map(within_limits, ops), unix_ms())
            self._keep([*join_events, event], {cid_of_text(text): text for text in texts})
            return event

    def take(self, events: Iterable[Event], texts: Mapping[Cid, str]) -> int:
        """Add events from other peers, parents first, and return the number of new events.

        Payloads that do not match their CID are ignored. Raise BadMessage for an invalid event.
        """
        with self.turn(), self._all_or_nothing():
            new_events = [added for event in events for added in self._insert(event)]
            referenced = {cid for event in new_events for cid in texts_named(event)}
            self._keep(
                new_events, {cid: text for cid, text in texts.items() if cid in referenced and cid_of_text(text) == cid}
            )
            return len(new_events)

    def merge(self, other: "Ledger") -> int:
        """Add the missing events from `other` and return how many were added."""
        with other.turn():
            events = other.clock.events
            texts = {cid: text for event in events for cid in texts_named(event) if (text := other.text(cid))}
        return self.take(events, texts)

    def text(self, cid: Cid) -> str:
        """Return the payload with this CID, or an empty string if it is missing."""
        if cid not in self._texts and self._file is not None:
            with self.turn():
                self._texts[cid] = self._file.text(cid)
        return self._texts.get(cid, "")

    def _entry(self) -> Event:
        certificate = issue_certificate(
            _FOUNDER,
            coterie=genesis().cid,
            invite=_FOUNDER.peer_id,
            roles=("admin", "submit", "work"),
            labels=(),
            expires_ms=MS_MAX,
            uses=1_000_000,
        )
        name = self.name[:NAME_CHARS_MAX]
        join = join_op(_FOUNDER, certificate, newcomer=self.peer, name=name, labels=(), slots=1)
        return enter_coterie(self._key, genesis().cid, genesis().header, join, unix_ms())

    def _insert(self, event: Event) -> list[Event]:
        inserted = self.clock.insert(event)
        for added in inserted:
            if added.ops and isinstance(added.ops[0], Join):
                self._names[added.header.author] = added.ops[0].name
        return inserted

    def _keep(self, events: list[Event], texts: Mapping[Cid, str]) -> None:
        self._texts.update(texts)
        if self._file is not None and events:
            self._file.append(events, texts)

    @contextmanager
    def _all_or_nothing(self) -> Generator[None]:
        """Reload from the file on error, discarding changes that were not saved."""
        try:
            yield
        except BaseException:
            if self._file is not None:
                self._forget()
                self._catch_up(self._file)
            raise

    def _forget(self) -> None:
        self.clock = MerkleClock(genesis().cid)
        self.clock.insert(genesis())

    def _catch_up(self, file: LedgerFile) -> None:
        """Load events written by other processes, and recreate the file's content if it was deleted while in use."""
        self._key = file.key(self._key)
        saved = {cid_of_event(data): data for data in file.events()}
        for cid, data in saved.items():
            if self.clock.header(cid) is None:
                self._insert(decode_event_untrusted(data, verify=False))
        if unsaved := [event for event in self.clock.events if event.cid not in saved]:
            file.append(unsaved, self._texts)


def texts_named(event: Event) -> list[Cid]:
    return [cid for op in event.ops for cid in blobs_of(op)]


def cid_of_text(text: str) -> Cid:
    return cid_of_file(text.encode())
