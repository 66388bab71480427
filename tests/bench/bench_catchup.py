"""Benchmark of catch-up sync between two real daemons over loopback, using the log of a busy ten-member coterie.

A peer first syncs the whole history, then the newest 100 events. Both are timed from the connection until the last
event is durable. The floor is bare signature checks plus bare commits on one core. The serving peer must stay
responsive, so its worst control socket latency and longest heartbeat gap are also measured.
"""

import sqlite3
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from itertools import pairwise
from pathlib import Path

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_merge import FRAME_EVENTS
from bench.bench_store import time_bare_checks, time_bare_commits
from bench.figures import Effort, Figure, main
from bench.histories import continue_history
from bench.testnets import Stamp, make_client, restart_timed, stop_and_read_stamps, timed_testnet, wait_until
from coterie.app.init_and_join import IDENTITY_FILE
from coterie.app.testnet.processes import stop_daemons
from coterie.app.testnet.state import PeerState, TestnetState
from coterie.node.network.identity_file import load_or_create_identity
from coterie.node.network.messaging.framing import LENGTH_BYTES
from coterie.node.store.sqlite import SqliteStore
from coterie_protocols.clock.event import Event, decode_event_untrusted
from coterie_protocols.errors import UserError

EVENTS = {Effort.QUICK: 2_000, Effort.NORMAL: 100_000, Effort.LONG: 100_000}
TIMES_FLOOR_MAX = 7.5
SHORT_EVENTS = 5_000
MISSED = 100
MISSED_TIMES_FLOOR_MAX = 30.0
"""Higher, because the fixed cost of starting a sync dominates."""
OVERHEAD_GOAL_BYTES = 1024
SYNC_FRAMES = ("SyncRequest", "Events", "SyncDone")
CATCH_UP_TIMEOUT_S = 120.0
PRESENCE_INTERVAL_S = 1.0
POLL_S = 0.1  # each request adds milliseconds to the measurement


def write_history(peer: PeerState, count: int) -> list[Event]:
    """Generate `count` more events for the peer's store. The peer must be the founder, and stopped."""
    key = load_or_create_identity(Path(peer.dir) / IDENTITY_FILE)
    with closing(SqliteStore(Path(peer.dir) / "coterie.db")) as store:
        stored_events = [decode_event_untrusted(data, verify=False) for data in store.replay()]
    return continue_history(key, stored_events, count)


def store_events(peer: PeerState, events: Sequence[Event]) -> None:
    """Append events to the store of a stopped peer."""
    with closing(SqliteStore(Path(peer.dir) / "coterie.db")) as store:
        store.append(events)


def time_baseline(events: Sequence[Event]) -> float:
    """Time bare checks and commits of the events, with one commit per sync frame."""
    with tempfile.TemporaryDirectory() as folder:
        return time_bare_checks(events) + time_bare_commits(Path(folder) / "bare.db", events, FRAME_EVENTS)


def catch_up(
    state: TestnetState, watched: Callable[[PeerState], AbstractContextManager[object]] = nullcontext
) -> tuple[TestnetState, dict[str, list[Stamp]]]:
    """Start the up-to-date peer, then the lagging one. Stop both once they agree, and return their stamps.

    The up-to-date peer runs inside the `watched` context, which slows it down.
    """
    server, lagging = state.peers
    state = restart_timed(state, server)
    wait_until(lambda: _is_responding(server), "the up-to-date peer", CATCH_UP_TIMEOUT_S, 0.1)
    with watched(server):
        state = restart_timed(state, lagging)
        wait_until(
            lambda: _count_stored_events(lagging) == _count_stored_events(server),
            "the lagging peer",
            CATCH_UP_TIMEOUT_S,
            0.1,
        )
        wait_until(lambda: _is_responding(lagging), "the end of the sync", CATCH_UP_TIMEOUT_S, 0.1)
    return state, stop_and_read_stamps(state)


@contextmanager
def _record_response_times(peer: PeerState, taken: list[float]) -> Generator[None]:
    """Poll the daemon's health endpoint and append each latency, in seconds, to `taken`."""
    stop = threading.Event()

    def ask() -> None:
        client = make_client(peer)
        while not stop.wait(POLL_S):
            start = time.perf_counter()
            client.health()
            taken.append(time.perf_counter() - start)

    poller = threading.Thread(target=ask)
    poller.start()
    try:
        yield
    finally:
        stop.set()
        poller.join()


class CatchUpStats:
    """Statistics of one catch-up, computed from the stamps of the lagging peer and the serving peer."""

    def __init__(self, away: Sequence[Stamp], here: Sequence[Stamp], events: Sequence[Event]) -> None:
        expected_cids = {event.cid for event in events}
        durable_ns = [stamp.at_ns for stamp in away if stamp.whose in expected_cids]
        assert len(durable_ns) == len(events), f"{len(durable_ns)} of {len(events)} events arrived"
        connected_ns = min(stamp.at_ns for stamp in away if stamp.what == "connected")
        self.first_s = (min(durable_ns) - connected_ns) / 1e9
        self.taken_s = (max(durable_ns) - connected_ns) / 1e9
        self.cpu_s = sum(_cpu_s(stamps, connected_ns, max(durable_ns)) for stamps in (away, here))
        self.questions = sum(stamp.what == "question" for stamp in away)
        frames = [stamp.facts for stamp in (*away, *here) if stamp.what == "frame" and stamp.facts[0] in SYNC_FRAMES]
        self.frames = len(frames)
        self.beside_bytes = sum(LENGTH_BYTES + int(size) for _, size in frames)


def _cpu_s(stamps: Sequence[Stamp], since_ns: int, until_ns: int) -> float:
    """Return the CPU seconds that a daemon used in the interval."""
    cpu_ns = [int(stamp.facts[0]) for stamp in stamps if stamp.what == "cpu" and since_ns <= stamp.at_ns <= until_ns]
    return (max(cpu_ns) - min(cpu_ns)) / 1e9


def measure(effort: Effort) -> Iterator[Figure]:
    """Measure a short sync, a full sync, and then a sync of the newest 100 events."""
    yield _measure_short_history()
    count = EVENTS[effort]
    with timed_testnet(2, slots=0, presence_interval_s=PRESENCE_INTERVAL_S, anti_entropy_interval_s=600.0) as state:
        stop_daemons(state.peers)
        server, lagging = state.peers
        history = write_history(server, count + MISSED)
        store_events(server, history[:count])
        latencies_s = list[float]()
        state, stamps = catch_up(state, lambda peer: _record_response_times(peer, latencies_s))
        yield from _measure_full_history(
            CatchUpStats(stamps[lagging.peer], stamps[server.peer], history[:count]), history[:count]
        )
        yield Figure(what="  longest wait for the server's control socket", value=max(latencies_s) * 1e3, unit="ms")
        heartbeats = [stamp.at_ns for stamp in stamps[server.peer] if stamp.what == "sign"]
        gap_s = max(later - sooner for sooner, later in pairwise(heartbeats)) / 1e9
        note = f"one is due every {PRESENCE_INTERVAL_S:g} s"
        yield Figure(what="  longest gap between its heartbeats", value=gap_s, unit="s", note=note)
        store_events(server, history[count:])
        state, stamps = catch_up(state)
        yield from _measure_missed_events(
            CatchUpStats(stamps[lagging.peer], stamps[server.peer], history[count:]), history[count:], count
        )


def _measure_short_history() -> Figure:
    with timed_testnet(2, slots=0, presence_interval_s=PRESENCE_INTERVAL_S, anti_entropy_interval_s=600.0) as state:
        stop_daemons(state.peers)
        server, lagging = state.peers
        history = write_history(server, SHORT_EVENTS)
        store_events(server, history)
        _, stamps = catch_up(state)
    arrival, baseline_s = CatchUpStats(stamps[lagging.peer], stamps[server.peer], history), time_baseline(history)
    return Figure(
        what=f"catch up on {SHORT_EVENTS:,} events",
        value=arrival.taken_s * 1e3,
        unit="ms",
        goal=TIMES_FLOOR_MAX * baseline_s * 1e3,
        floor=baseline_s * 1e3,
        floor_is="bare checks and commits",
        note=f"{arrival.cpu_s * 1e3:.0f} ms of CPU time, in both daemons",
    )


def _measure_full_history(arrival: CatchUpStats, events: Sequence[Event]) -> Iterator[Figure]:
    baseline_s = time_baseline(events)
    megabytes = sum(len(event.data) for event in events) / 1e6
    yield Figure(
        what=f"catch up on {len(events):,} events",
        value=arrival.taken_s,
        unit="s",
        goal=TIMES_FLOOR_MAX * baseline_s,
        floor=baseline_s,
        floor_is="bare checks and commits",
        note=f"{len(events) / arrival.taken_s:,.0f} events/s; first after {arrival.first_s * 1e3:.0f} ms",
    )
    note = f"{arrival.frames} frames for {megabytes:.1f} MB of events"
    yield Figure(what="  protocol overhead", value=arrival.beside_bytes, unit="B", note=note)
    yield Figure(what="  sync requests (round trips)", value=arrival.questions, unit="", goal=1)


def _measure_missed_events(arrival: CatchUpStats, events: Sequence[Event], among: int) -> Iterator[Figure]:
    baseline_ms = time_baseline(events) * 1e3
    yield Figure(
        what=f"catch up on {len(events)} missing among {among:,}",
        value=arrival.taken_s * 1e3,
        unit="ms",
        goal=MISSED_TIMES_FLOOR_MAX * baseline_ms,
        floor=baseline_ms,
        floor_is="bare checks and commits",
        note=f"{arrival.cpu_s * 1e3:.0f} ms of CPU time, in both daemons",
    )
    note = f"{arrival.frames} frames"
    yield Figure(what="  protocol overhead", value=arrival.beside_bytes, unit="B", goal=OVERHEAD_GOAL_BYTES, note=note)


def _count_stored_events(peer: PeerState) -> int:
    """Count a peer's stored events directly, because querying the daemon would slow it down."""
    path = Path(peer.dir) / "coterie.db"
    with closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True)) as connection:
        count: int = connection.execute("SELECT max(position) FROM event").fetchone()[0]
    return count


def _is_responding(peer: PeerState) -> bool:
    try:
        make_client(peer).health()
    except UserError:
        return False
    return True


if __name__ == "__main__":
    main(measure)
