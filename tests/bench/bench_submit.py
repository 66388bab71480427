"""Benchmark of the time from an execution request until its first step is durable and started.

The floor is a one-byte round trip over a socket plus one fsynced SQLite commit. Both are measured alternately, so that
system load affects both equally.
"""

import json
import socket
import sqlite3
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main, percentile
from bench.testnets import testnet

ROUNDS = {Effort.QUICK: 100, Effort.NORMAL: 400, Effort.LONG: 2000}
DOCUMENT = {
    "schema": "coterie.workflow/1",
    "id": "bench",
    "steps": [{"id": "s", "type": "process", "config": {"expression": "true"}}],
}
PAUSE_S = 0.01
"""Pause after each request, so that its background work does not affect the next measurement."""


@contextmanager
def open_submitter(path: str) -> Generator[Callable[[], None]]:
    """Yield a function that submits the same workflow over one persistent connection."""
    body = json.dumps({"document": DOCUMENT}).encode()
    request = f"POST /v1/executions HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body
    with socket.socket(socket.AF_UNIX) as daemon:
        daemon.connect(path)

        def submit() -> None:
            daemon.sendall(request)
            response = b""
            while not response.endswith(b"}"):  # the headers and the JSON body may arrive separately
                data = daemon.recv(65536)
                assert data, response
                response += data
            assert b'"started_at":"' in response, response

        yield submit


@contextmanager
def open_echo_client(folder: Path) -> Generator[Callable[[], None]]:
    """Yield a function that does a one-byte round trip and commits a row."""
    ours, theirs = socket.socketpair()
    echo = threading.Thread(target=_echo, args=(theirs,))
    with closing(sqlite3.connect(folder / "floor.db", isolation_level=None)) as database:
        database.execute("PRAGMA journal_mode = WAL")
        database.execute("PRAGMA synchronous = FULL")
        database.execute("CREATE TABLE executions (id INTEGER PRIMARY KEY, document TEXT)")

        def send_and_commit() -> None:
            ours.send(b"x")
            ours.recv(1)
            database.execute("INSERT INTO executions (document) VALUES ('{}')")

        echo.start()
        with ours:
            yield send_and_commit
    echo.join()


def _echo(stream: socket.socket) -> None:
    with stream:
        while data := stream.recv(1):
            stream.send(data)


def measure_baseline_ms(folder: Path, rounds: int) -> list[float]:
    """Measure only the floor."""
    with open_echo_client(folder) as echo:
        return [_time_call_ms(echo) for _ in range(rounds)]


def _time_call_ms(act: Callable[[], None]) -> float:
    start = time.perf_counter()
    act()
    took_ms = (time.perf_counter() - start) * 1e3
    time.sleep(PAUSE_S)
    return took_ms


def measure(effort: Effort) -> Iterator[Figure]:
    """Measure percentiles with a real daemon."""
    with (
        tempfile.TemporaryDirectory(prefix="coterie-bench-") as folder,
        testnet(1) as state,
        open_echo_client(Path(folder)) as echo,
        open_submitter(state.peers[0].socket) as submit,
    ):
        for _ in range(20):  # warm up lazy imports
            _time_call_ms(submit)
        pairs = [(_time_call_ms(echo), _time_call_ms(submit)) for _ in range(ROUNDS[effort])]
    floors, times = zip(*pairs, strict=True)
    for percent in (50, 99):
        floor = percentile(floors, percent)
        yield Figure(
            what=f"submit to started over the socket, p{percent}",
            value=percentile(times, percent),
            unit="ms",
            floor=floor,
            floor_is="echo and one commit",
        )


if __name__ == "__main__":
    main(measure)
