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

from coterie.node.network.addresses import PeerInfo
from coterie.node.network.bootstrap.methods import BootstrapMethod, DiscoveryError, Need
from coterie.system.disk import append_lines, translate_disk_errors, write_file_durably
from coterie_protocols.identity import PeerId

ATTEMPTS_MAX: Final = 1000
LINES_MAX: Final = 2 * ATTEMPTS_MAX

Outcome = Literal["connected", "failed", "timeout", "outrun", "found nobody"]

NO_CANDIDATES: Final = "no candidate peers"


@dataclass(frozen=True, slots=True)
class BootstrapAttempt:
    """A dial attempt, or a method that produced no candidates. `at_ms` is Unix time; `peer` may be empty."""

    at_ms: int
    method: str
    peer: str
    address: str
    outcome: Outcome
    reason: str
    duration_s: float


class BootstrapHistory:
    """The last `ATTEMPTS_MAX` attempts, oldest first."""

    def __init__(self, file: Path | None) -> None:
        """Load the history from `file`, ignoring unreadable entries."""
        self._file = file
        self._attempts: deque[BootstrapAttempt] = deque(_read_history(file), maxlen=ATTEMPTS_MAX)
        self._unsaved: deque[BootstrapAttempt] = deque(maxlen=ATTEMPTS_MAX)
        self._line_count = LINES_MAX
        """The number of lines in the file.

        It starts at the limit to force a rewrite, because the file's last line may be truncated.
        """

    def add(self, attempt: BootstrapAttempt) -> None:
        self._attempts.append(attempt)
        self._unsaved.append(attempt)

    def list_since(self, at_ms: int = 0) -> tuple[BootstrapAttempt, ...]:
        """Return the attempts that started at or after `at_ms`."""
        return tuple(attempt for attempt in self._attempts if attempt.at_ms >= at_ms)

    def save(self) -> None:
        """Append unsaved attempts, or rewrite the file once half of it is obsolete. Raise DiskFailed on failure."""
        if self._file is None or not self._unsaved:
            return
        if self._line_count + len(self._unsaved) > LINES_MAX:
            write_file_durably(self._file, _encode_lines(self._attempts))
            self._line_count = len(self._attempts)
        else:
            with translate_disk_errors(self._file):
                append_lines(self._file, _encode_lines(self._unsaved))
            self._line_count += len(self._unsaved)
        self._unsaved.clear()


def _encode_lines(attempts: Iterable[BootstrapAttempt]) -> bytes:
    return "".join(json.dumps(asdict(attempt), ensure_ascii=False) + "\n" for attempt in attempts).encode()


def _read_history(file: Path | None) -> Iterator[BootstrapAttempt]:
    try:
        lines = [] if file is None else file.read_bytes().splitlines()[-ATTEMPTS_MAX:]
    except OSError:
        return
    for line in lines:
        with suppress(ValueError, TypeError):
            yield BootstrapAttempt(**json.loads(line))


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchSettings:
    """The limits of a search round. Times are in seconds. Per-address timeouts are set by the dialer."""

    attempts_max: int = 3
    """The maximum number of concurrent dials."""
    round_timeout_s: float = 30.0
    lookup_timeout_s: float = 10.0
    stagger_s: float = 2.0
    """How long a method runs before the next one starts in parallel."""


class PeerConnector(Protocol):
    """The connection state and dialing that a search needs. See `connector.py`."""

    def get_needs(self) -> frozenset[Need]:
        """Return the kinds of peers that need more connections."""
        ...

    def is_connected(self, peer: PeerId) -> bool:
        """Return whether there is a connection to `peer`."""
        ...

    async def dial(self, peer: PeerId, address: str, method: BootstrapMethod) -> bool:
        """Dial one address and record the outcome."""
        ...


class PeerSearch:
    """Runs search rounds, one at a time."""

    def __init__(
        self,
        settings: SearchSettings,
        methods: Iterable[BootstrapMethod],
        connector: PeerConnector,
        record: Callable[[BootstrapAttempt], None],
        wall_ms: Callable[[], int],
    ) -> None:
        self._settings = settings
        self._methods = sorted(methods, key=lambda method: method.priority)
        self._connector = connector
        self._record = record
        self._wall_ms = wall_ms
        self._reached = 0

    async def run(self) -> int:
        """Run one round and return the number of new connections. A partial result is not an error."""
        self._reached = 0
        with trio.move_on_after(self._settings.round_timeout_s):
            async with trio.open_nursery() as nursery:
                attempts = trio.Semaphore(self._settings.attempts_max)
                for method in self._methods:
                    if self._is_needed(method):
                        done = trio.Event()
                        nursery.start_soon(self._run_method, method, attempts, done)
                        with trio.move_on_after(self._settings.stagger_s):
                            await done.wait()
        return self._reached

    def _is_needed(self, method: BootstrapMethod) -> bool:
        return bool(method.satisfies & self._connector.get_needs())

    async def _run_method(self, method: BootstrapMethod, attempts: trio.Semaphore, done: trio.Event) -> None:
        peers = await self._find_peers(method)
        async with trio.open_nursery() as nursery:
            for peer, address in [(info.peer, address) for info in peers for address in info.addresses]:
                await attempts.acquire()
                nursery.start_soon(self._attempt, method, peer, address, attempts)
        done.set()

    async def _attempt(self, method: BootstrapMethod, peer: PeerId, address: str, attempts: trio.Semaphore) -> None:
        try:
            is_needed = self._is_needed(method) and not self._connector.is_connected(peer)
            if is_needed and await self._connector.dial(peer, address, method):
                self._reached += 1
        finally:
            attempts.release()

    async def _find_peers(self, method: BootstrapMethod) -> Sequence[PeerInfo]:
        started_at, at_ms = trio.current_time(), self._wall_ms()

        def record_failure(outcome: Outcome, reason: str) -> Sequence[PeerInfo]:
            self._record(
                BootstrapAttempt(at_ms, method.name, "", "", outcome, reason, trio.current_time() - started_at)
            )
            return ()

        try:
            with trio.fail_after(self._settings.lookup_timeout_s):
                return await method.find_peers() or record_failure("found nobody", NO_CANDIDATES)
        except trio.TooSlowError:
            return record_failure("timeout", f"no result within {self._settings.lookup_timeout_s:g} s")
        except DiscoveryError as error:
            return record_failure("failed", str(error))
