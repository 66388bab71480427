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
from coterie_protocols.clock.event import Event, decode_event_untrusted
from coterie_protocols.clock.genesis_and_join import build_join_op, create_entry, create_genesis, issue_certificate
from coterie_protocols.clock.op_limits import fit_to_limits
from coterie_protocols.clock.ops import MS_MAX, Join, Op, get_referenced_blobs
from coterie_protocols.encoding import Cid, compute_event_cid
from coterie_protocols.formats.unixfs import compute_file_cid
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.merkle_clock import MerkleClock

NAME_CHARS_MAX: Final = 64
FILE_CHARS_MAX: Final = 200

_FOUNDER: Final = SigningKey(hashlib.sha256(b"coterie.p2p").digest())
"""Founder key of all program-local coteries, used to admit every peer. It is public and provides no security."""


@cache
def get_genesis() -> Event:
    """Return the genesis event shared by all program-local coteries."""
    return create_genesis(_FOUNDER, "coterie.p2p", bytes(16), 0)


class Ledger:
    """Thread-safe store of events and the text payloads that they reference by CID.

    With a `file`, the ledger is persistent, and several processes can write to it one at a time as the same peer.
    """

    def __init__(self, name: str, file: Path | None = None) -> None:
        self.name = name
        self._names: dict[PeerId, str] = {}
        self._key = SigningKey(os.urandom(32))
        self._file = None if file is None else LedgerFile(file)
        self._payloads: dict[Cid, str] = {}
        self._lock = threading.RLock()
        self._reset_clock()

    @classmethod
    def open_in(cls, name: str, directory: Path | None, kind: str = "") -> "Ledger":
        """Open the ledger for `name` and `kind` in `directory`, or an in-memory ledger if `directory` is None."""
        if directory is None:
            return cls(name)
        return cls(name, directory.absolute() / f"{quote(name, safe='')[:FILE_CHARS_MAX]}{kind and '.'}{kind}.db")

    @property
    def peer(self) -> PeerId:
        """The peer ID that signs this ledger's events."""
        return self._key.peer_id

    def get_peer_name(self, peer: PeerId) -> str:
        """Return the name under which a peer joined."""
        return self.name if peer == self.peer else self._names[peer]

    @contextmanager
    def lock(self) -> Generator[None]:
        """Acquire exclusive access and load any events written by other processes. Reentrant."""
        with self._lock:
            if self._file is None or self._file.is_open:
                yield
                return
            with self._file.lock() as has_changed:
                if has_changed:
                    self._catch_up(self._file)
                yield

    def write(self, *ops: Op, texts: Iterable[str] = ()) -> Event:
        """Append an event together with the payloads that it references. The event is durable on return."""
        with self.lock(), self._rollback_on_error():
            join_events = [] if self.peer in self.clock.frontier else self._insert(self._build_join_event())
            event = self.clock.append(self._key, map(fit_to_limits, ops), unix_ms())
            self._persist([*join_events, event], {compute_text_cid(text): text for text in texts})
            return event

    def ingest(self, events: Iterable[Event], texts: Mapping[Cid, str]) -> int:
        """Add events from other peers, parents first, and return the number of new events.

        Payloads that do not match their CID are ignored. Raise BadMessage for an invalid event.
        """
        with self.lock(), self._rollback_on_error():
            new_events = [added for event in events for added in self._insert(event)]
            referenced = {cid for event in new_events for cid in list_payload_cids(event)}
            self._persist(
                new_events,
                {cid: text for cid, text in texts.items() if cid in referenced and compute_text_cid(text) == cid},
            )
            return len(new_events)

    def merge(self, other: "Ledger") -> int:
        """Add the missing events from `other` and return how many were added."""
        with other.lock():
            events = other.clock.events
            texts = {
                cid: text for event in events for cid in list_payload_cids(event) if (text := other.get_payload(cid))
            }
        return self.ingest(events, texts)

    def get_payload(self, cid: Cid) -> str:
        """Return the payload with this CID, or an empty string if it is missing."""
        if cid not in self._payloads and self._file is not None:
            with self.lock():
                self._payloads[cid] = self._file.get_payload(cid)
        return self._payloads.get(cid, "")

    def _build_join_event(self) -> Event:
        certificate = issue_certificate(
            _FOUNDER,
            coterie=get_genesis().cid,
            invite=_FOUNDER.peer_id,
            roles=("admin", "submit", "work"),
            labels=(),
            expires_ms=MS_MAX,
            uses=1_000_000,
        )
        name = self.name[:NAME_CHARS_MAX]
        join = build_join_op(_FOUNDER, certificate, joining_peer=self.peer, name=name, labels=(), slots=1)
        return create_entry(self._key, get_genesis().cid, get_genesis().header, join, unix_ms())

    def _insert(self, event: Event) -> list[Event]:
        inserted = self.clock.insert(event)
        for added in inserted:
            if added.ops and isinstance(added.ops[0], Join):
                self._names[added.header.author] = added.ops[0].name
        return inserted

    def _persist(self, events: list[Event], texts: Mapping[Cid, str]) -> None:
        self._payloads.update(texts)
        if self._file is not None and events:
            self._file.append(events, texts)

    @contextmanager
    def _rollback_on_error(self) -> Generator[None]:
        """Reload from the file on error, discarding changes that were not saved."""
        try:
            yield
        except BaseException:
            if self._file is not None:
                self._reset_clock()
                self._catch_up(self._file)
            raise

    def _reset_clock(self) -> None:
        self.clock = MerkleClock(get_genesis().cid)
        self.clock.insert(get_genesis())

    def _catch_up(self, file: LedgerFile) -> None:
        """Load events written by other processes, and recreate the file's content if it was deleted while in use."""
        self._key = file.load_or_store_key(self._key)
        saved = {compute_event_cid(data): data for data in file.read_events()}
        for cid, data in saved.items():
            if self.clock.header(cid) is None:
                self._insert(decode_event_untrusted(data, verify=False))
        if unsaved := [event for event in self.clock.events if event.cid not in saved]:
            file.append(unsaved, self._payloads)


def list_payload_cids(event: Event) -> list[Cid]:
    return [cid for op in event.ops for cid in get_referenced_blobs(op)]


def compute_text_cid(text: str) -> Cid:
    return compute_file_cid(text.encode())
