"""Search rounds, which try each discovery method until no peer is needed, and the history of attempts.

The history is persisted because the cause of a failure may predate a restart.
"""

import json
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final, Literal, Protocol

import trio

from coterie.network.addresses import FoundPeer
from coterie.network.bootstrap.methods import LookFailed, Method, Need
from coterie.system.disk import disk_errors, write_file_durably
from coterie_protocols.identity import PeerId

TRIES_MAX: Final = 1000
LINES_MAX: Final = 2 * TRIES_MAX

Outcome = Literal["connected", "failed", "timeout", "outrun", "found nobody"]

NOBODY: Final = "no candidate peers"


@dataclass(frozen=True, slots=True)
class Try:
    """A dial attempt, or a method that produced no candidates. `at_ms` is Unix time; `peer` may be empty."""

    at_ms: int
    method: str
    peer: str
    address: str
    outcome: Outcome
    reason: str
    duration_s: float


class History:
    """The last `ATTEMPTS_MAX` attempts, oldest first."""

    def __init__(self, file: Path | None) -> None:
        """Load the history from `file`, ignoring unreadable entries."""
        self._file = file
        self._tries: deque[Try] = deque(_read(file), maxlen=TRIES_MAX)
        self._new: deque[Try] = deque(maxlen=TRIES_MAX)
        self._lines = LINES_MAX
        """The number of lines in the file. Starts at the limit to force a rewrite, as the last line may be
        truncated.
        """

    def add(self, attempt: Try) -> None:
        self._tries.append(attempt)
        self._new.append(attempt)

    def since(self, at_ms: int = 0) -> tuple[Try, ...]:
        """Return the attempts that started at or after `at_ms`."""
        return tuple(attempt for attempt in self._tries if attempt.at_ms >= at_ms)

    def save(self) -> None:
        """Append unsaved attempts, or rewrite the file once half of it is obsolete. Raise DiskFailed on failure."""
        if self._file is None or not self._new:
            return
        if self._lines + len(self._new) > LINES_MAX:
            write_file_durably(self._file, _lines_of(self._tries))
            self._lines = len(self._tries)
        else:
            with disk_errors(self._file), self._file.open("ab") as file:
                file.write(_lines_of(self._new))
            self._lines += len(self._new)
        self._new.clear()


def _lines_of(attempts: Iterable[Try]) -> bytes:
    return "".join(json.dumps(asdict(attempt), ensure_ascii=False) + "\n" for attempt in attempts).encode()


def _read(file: Path | None) -> Iterator[Try]:
    try:
        lines = [] if file is None else file.read_bytes().splitlines()[-TRIES_MAX:]
    except OSError:
        return
    for line in lines:
        with suppress(ValueError, TypeError):
            yield Try(**json.loads(line))


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchSettings:
    """The limits of a search round. Times are in seconds. Per-address timeouts are set by the dialer."""

    attempts_max: int = 3
    """The maximum number of concurrent dials."""
    round_timeout_s: float = 30.0
    look_timeout_s: float = 10.0
    lead_s: float = 2.0
    """How long a method runs before the next one starts in parallel."""


class PeerConnector(Protocol):
    """The connection state and dialing that a search needs. See `connector.py`."""

    def lacking(self) -> frozenset[Need]:
        """Return the kinds of peers of which too few are connected."""
        ...

    def connected(self, peer: PeerId) -> bool:
        """Return whether there is a connection to `peer`."""
        ...

    async def dial(self, peer: PeerId, address: str, method: Method) -> bool:
        """Dial one address and record the outcome."""
        ...


class Search:
    """Runs search rounds, one at a time."""

    def __init__(
        self,
        settings: SearchSettings,
        methods: Iterable[Method],
        connector: PeerConnector,
        record: Callable[[Try], None],
        wall_ms: Callable[[], int],
    ) -> None:
        self._settings = settings
        self._methods = sorted(methods, key=lambda method: method.priority)
        self._connector = connector
        self._note = record
        self._wall_ms = wall_ms
        self._reached = 0

    async def run(self) -> int:
        """Run one round and return the number of new connections. A partial result is not an error."""
        self._reached = 0
        with trio.move_on_after(self._settings.round_timeout_s):
            async with trio.open_nursery() as nursery:
                attempts = trio.Semaphore(self._settings.attempts_max)
                for method in self._methods:
                    if self._wants(method):
                        done = trio.Event()
                        nursery.start_soon(self._use, method, attempts, done)
                        with trio.move_on_after(self._settings.lead_s):
                            await done.wait()
        return self._reached

    def _wants(self, method: Method) -> bool:
        return bool(method.finds & self._connector.lacking())

    async def _use(self, method: Method, attempts: trio.Semaphore, done: trio.Event) -> None:
        peers = await self._look(method)
        async with trio.open_nursery() as nursery:
            for peer, address in [(info.peer, address) for info in peers for address in info.addresses]:
                await attempts.acquire()
                nursery.start_soon(self._attempt, method, peer, address, attempts)
        done.set()

    async def _attempt(self, method: Method, peer: PeerId, address: str, attempts: trio.Semaphore) -> None:
        try:
            is_needed = self._wants(method) and not self._connector.connected(peer)
            if is_needed and await self._connector.dial(peer, address, method):
                self._reached += 1
        finally:
            attempts.release()

    async def _look(self, method: Method) -> Sequence[FoundPeer]:
        started_at, at_ms = trio.current_time(), self._wall_ms()

        def record_failure(outcome: Outcome, reason: str) -> Sequence[FoundPeer]:
            self._note(Try(at_ms, method.name, "", "", outcome, reason, trio.current_time() - started_at))
            return ()

        try:
            with trio.fail_after(self._settings.look_timeout_s):
                return await method.look() or record_failure("found nobody", NOBODY)
        except trio.TooSlowError:
            return record_failure("timeout", f"no result within {self._settings.look_timeout_s:g} s")
        except LookFailed as error:
            return record_failure("failed", str(error))
