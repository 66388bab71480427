"""A client that outlasts a restart of its daemon, for the commands and maps that follow a run."""

import threading
import zlib
from collections.abc import Callable, Generator, Mapping
from math import inf
from time import monotonic, sleep
from typing import Any, Final, TypeVar

from coterie.client.calls.client import Client
from coterie.client.calls.connection import REQUEST_TIMEOUT_S, DaemonNotRunning, RequestRejected, StreamEnded
from coterie_protocols.errors import TryLater, UserError

T = TypeVar("T")
RESTART_WAIT_S_MAX: Final = 180.0
PROBE_INTERVAL_S: Final = 0.25
REMOTE_PROBE_INTERVAL_S: Final = 10.0
"""Over SSH, each probe is a new login."""


class WaitingClient(Client):
    """Repeats or continues a read that the daemon's absence has interrupted, and yields each byte once.

    Other requests fail as usual, because the daemon may have executed them. `client` must have reached its daemon
    already. `on_wait` gets one message for each absence, on any thread.
    """

    def __init__(self, client: Client, on_wait: Callable[[str], None]) -> None:
        super().__init__(client.path, client._tried)
        self.on_warning = client.on_warning
        self.passes_descriptors = client.passes_descriptors
        self._direct = client
        self._on_wait = on_wait
        self._lock = threading.Lock()

    def get(self, path: str, /, *, timeout_s: float = REQUEST_TIMEOUT_S, **query: object) -> Any:
        return self._repeat(lambda: self._direct.get(path, timeout_s=timeout_s, **query))

    def get_bytes(self, path: str, timeout_s: float, query: Mapping[str, object]) -> bytes:
        return self._repeat(lambda: self._direct.get_bytes(path, timeout_s, query))

    def events(self, run: str | None = None, within_s: float | None = None) -> Generator[tuple[str, Any]]:
        """Each new stream begins with the current state, so nothing is missed."""
        return self._continue(lambda: self._direct.events(run, within_s))

    def _log(self, target: str, attempt: int | None, follow: bool, offset: int) -> Generator[bytes]:
        def read_rest() -> Generator[bytes]:
            nonlocal offset
            for chunk in self._direct._log(target, attempt, follow, offset):
                offset += len(chunk)
                yield chunk

        return self._continue(read_rest)

    def _stream(self, target: str, timeout_s: float) -> Generator[bytes]:
        """Downloads have no offsets, so skip what has arrived. An artifact's name can lead to another file by then."""
        size = checksum = 0

        def read_rest() -> Generator[bytes]:
            nonlocal size, checksum
            to_skip = size
            expected = checksum
            actual = 0
            for chunk in self._direct._stream(target, timeout_s):
                skipped = chunk[:to_skip]
                new = chunk[to_skip:]
                to_skip -= len(skipped)
                actual = zlib.crc32(skipped, actual)
                if new and actual != expected:
                    break
                if new:
                    size += len(new)
                    checksum = zlib.crc32(new, checksum)
                    yield new
            if to_skip or actual != expected:
                raise UserError("the run's output has changed during its download", "read it again")

        return self._continue(read_rest)

    def _repeat(self, request: Callable[[], T]) -> T:
        def respond() -> Generator[T]:
            yield request()

        [response] = self._continue(respond)
        return response

    def _continue(self, read_rest: Callable[[], Generator[T]]) -> Generator[T]:
        """Yield from `read_rest` until one call of it completes. The limits start again with each value."""
        deadline = inf
        has_waited = False
        while True:
            try:
                for value in read_rest():
                    deadline = inf
                    has_waited = False
                    yield value
                return
            except RequestRejected as error:
                # A daemon that has just started does not reach the machines that have a log or a file yet.
                if not has_waited or error.exit_code != TryLater.exit_code or monotonic() >= deadline:
                    raise
                sleep(PROBE_INTERVAL_S)
            except (DaemonNotRunning, TryLater) as error:
                is_first_failure = deadline == inf
                deadline = min(deadline, monotonic() + RESTART_WAIT_S_MAX)
                was_away = self._wait_for_daemon(deadline)
                has_waited |= was_away
                # One failure of a daemon that answers can be a restart that is over. A second has another cause.
                if not (was_away or is_first_failure) or monotonic() >= deadline:
                    raise error from None

    def _wait_for_daemon(self, deadline: float) -> bool:
        """Return once the daemon answers, and say whether it was away. Raise StreamEnded at the deadline."""
        was_away = False
        while True:
            try:
                self._direct.health()
            except (DaemonNotRunning, TryLater) as error:
                was_away = True
                if monotonic() >= min(deadline, self._note_absence(error) + RESTART_WAIT_S_MAX):
                    problem = f"the daemon has not returned within {RESTART_WAIT_S_MAX:g} s: {error.message}"
                    raise StreamEnded(problem, error.hint) from None
                sleep(REMOTE_PROBE_INTERVAL_S if self.remote else PROBE_INTERVAL_S)
            else:
                self.away_since = None
                return was_away

    def _note_absence(self, error: UserError) -> float:
        """Return when it began. All requests share that time, so they do not wait one after another."""
        with self._lock:
            since = self.away_since
            if since is None:
                since = self.away_since = monotonic()
                self._on_wait(f"waiting up to {RESTART_WAIT_S_MAX:g} s for the daemon to return: {error.message}")
            return since
