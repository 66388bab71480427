"""A peer that was away comes back: two real daemons, real libp2p over loopback, the log of a coterie of ten at work.

First a newcomer takes a whole history, then it misses the newest hundred events. Both are timed from the moment when it
has a connection until the last event is durable there. The floor is what the events cost without a network and without
a coterie: bare signature checks and bare commits, one after the other on one core. Who serves the history has a life of
its own meanwhile: the longest waits for its control socket and between its announcements are measured too.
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
from bench.bench_store import bare_checks, bare_commits
from bench.figures import Effort, Figure, main
from bench.histories import continued_history
from bench.testnets import Stamp, client_of, restart_timed, stop_and_read_stamps, timed_testnet, wait_until
from coterie.admin.testnet.processes import stop_daemons
from coterie.admin.testnet.state import PeerState, TestnetState
from coterie.app.init_and_join import IDENTITY_FILE
from coterie.network.identity_file import load_or_create_identity
from coterie.network.messaging.framing import LENGTH_BYTES
from coterie.store.sqlite import SqliteStore
from coterie_protocols.clock.event import Event, decode_event_untrusted
from coterie_protocols.errors import UserError

EVENTS = {Effort.QUICK: 5_000, Effort.NORMAL: 100_000, Effort.LONG: 100_000}
GOAL_PER_S = 5_000
MISSED = 100
MISSED_GOAL_MS = 100
BESIDE_GOAL_BYTES = 1024
SYNC_FRAMES = ("SyncRequest", "Events", "SyncDone")
CATCH_UP_TIMEOUT_S = 120.0
PRESENCE_INTERVAL_S = 1.0
LOOK_S = 0.1  # each question takes milliseconds from what is measured


def write_history(peer: PeerState, count: int) -> list[Event]:
    """`count` more events of the peer's coterie, for its store; its daemon is down, and founded the coterie."""
    key = load_or_create_identity(Path(peer.dir) / IDENTITY_FILE)
    with closing(SqliteStore(Path(peer.dir) / "coterie.db")) as store:
        known = [decode_event_untrusted(data, verify=False) for data in store.replay()]
    return continued_history(key, known, count)


def store_events(peer: PeerState, events: Sequence[Event]) -> None:
    """Puts the events into the store of a peer whose daemon is down."""
    with closing(SqliteStore(Path(peer.dir) / "coterie.db")) as store:
        store.append(events)


def floor_s(events: Sequence[Event]) -> float:
    """Bare checks and commits of the same events, as many to a commit as sync brings in a frame."""
    with tempfile.TemporaryDirectory() as folder:
        return bare_checks(events) + bare_commits(Path(folder) / "bare.db", events, FRAME_EVENTS)


def catch_up(
    state: TestnetState, watched: Callable[[PeerState], AbstractContextManager[object]] = nullcontext
) -> tuple[TestnetState, dict[str, list[Stamp]]]:
    """Starts the peer that has all, then the one that was away; stops both when they agree. Returns what they noted.

    The first is `watched` meanwhile, which costs it time.
    """
    here, away = state.peers
    state = restart_timed(state, here)
    wait_until(lambda: _answers(here), "the peer that has all", CATCH_UP_TIMEOUT_S, 0.1)
    with watched(here):
        state = restart_timed(state, away)
        wait_until(lambda: _stored(away) == _stored(here), "the other", CATCH_UP_TIMEOUT_S, 0.1)
        wait_until(lambda: _answers(away), "the end of its work", CATCH_UP_TIMEOUT_S, 0.1)
    return state, stop_and_read_stamps(state)


@contextmanager
def _answer_times(peer: PeerState, taken: list[float]) -> Generator[None]:
    """Asks a daemon for its health all the while; adds the seconds that it took each time."""
    over = threading.Event()

    def ask() -> None:
        client = client_of(peer)
        while not over.wait(LOOK_S):
            start = time.perf_counter()
            client.health()
            taken.append(time.perf_counter() - start)

    asking = threading.Thread(target=ask)
    asking.start()
    try:
        yield
    finally:
        over.set()
        asking.join()


class Arrival:
    """The course of a catch-up, from the stamps of the peer that lacked events and of the one that had them."""

    def __init__(self, away: Sequence[Stamp], here: Sequence[Stamp], events: Sequence[Event]) -> None:
        wanted = {event.cid for event in events}
        durable_ns = [stamp.at_ns for stamp in away if stamp.whose in wanted]
        assert len(durable_ns) == len(events), f"{len(durable_ns)} of {len(events)} events came"
        connected_ns = min(stamp.at_ns for stamp in away if stamp.what == "connected")
        self.first_s = (min(durable_ns) - connected_ns) / 1e9
        self.taken_s = (max(durable_ns) - connected_ns) / 1e9
        self.cpu_s = sum(_cpu_s(stamps, connected_ns, max(durable_ns)) for stamps in (away, here))
        self.questions = sum(stamp.what == "question" for stamp in away)
        frames = [stamp.facts for stamp in (*away, *here) if stamp.what == "frame" and stamp.facts[0] in SYNC_FRAMES]
        self.frames = len(frames)
        self.beside_bytes = sum(LENGTH_BYTES + int(size) for _, size in frames)


def _cpu_s(stamps: Sequence[Stamp], since_ns: int, until_ns: int) -> float:
    """The CPU time that a daemon took meanwhile, in seconds."""
    taken = [int(stamp.facts[0]) for stamp in stamps if stamp.what == "cpu" and since_ns <= stamp.at_ns <= until_ns]
    return (max(taken) - min(taken)) / 1e9


def measure(effort: Effort) -> Iterator[Figure]:
    """The whole history, then the newest hundred events."""
    count = EVENTS[effort]
    with timed_testnet(2, slots=0, presence_interval_s=PRESENCE_INTERVAL_S, anti_entropy_interval_s=600.0) as state:
        stop_daemons(state.peers)
        here, away = state.peers
        history = write_history(here, count + MISSED)
        store_events(here, history[:count])
        answers_s = list[float]()
        state, stamps = catch_up(state, lambda peer: _answer_times(peer, answers_s))
        yield from _of_everything(Arrival(stamps[away.peer], stamps[here.peer], history[:count]), history[:count])
        yield Figure(what="  longest wait for the server's control socket", value=max(answers_s) * 1e3, unit="ms")
        signs = [stamp.at_ns for stamp in stamps[here.peer] if stamp.what == "sign"]
        gap_s = max(later - sooner for sooner, later in pairwise(signs)) / 1e9
        note = f"one is due every {PRESENCE_INTERVAL_S:g} s"
        yield Figure(what="  longest between its signs of life", value=gap_s, unit="s", note=note)
        store_events(here, history[count:])
        state, stamps = catch_up(state)
        yield from _of_the_newest(
            Arrival(stamps[away.peer], stamps[here.peer], history[count:]), history[count:], count
        )


def _of_everything(arrival: Arrival, events: Sequence[Event]) -> Iterator[Figure]:
    megabytes = sum(len(event.data) for event in events) / 1e6
    yield Figure(
        what=f"catch up on {len(events):,} events",
        value=arrival.taken_s,
        unit="s",
        goal=len(events) / GOAL_PER_S,
        floor=floor_s(events),
        floor_is="bare checks and commits",
        note=f"{len(events) / arrival.taken_s:,.0f} events/s; first after {arrival.first_s * 1e3:.0f} ms",
    )
    note = f"{arrival.frames} frames for {megabytes:.1f} MB of events"
    yield Figure(what="  sent beside the events", value=arrival.beside_bytes, unit="B", note=note)
    yield Figure(what="  questions asked (round trips)", value=arrival.questions, unit="", goal=1)


def _of_the_newest(arrival: Arrival, events: Sequence[Event], among: int) -> Iterator[Figure]:
    yield Figure(
        what=f"catch up on {len(events)} missing among {among:,}",
        value=arrival.taken_s * 1e3,
        unit="ms",
        goal=MISSED_GOAL_MS,
        floor=floor_s(events) * 1e3,
        floor_is="bare checks and commits",
        note=f"{arrival.cpu_s * 1e3:.0f} ms of CPU time, in both daemons",
    )
    note = f"{arrival.frames} frames"
    yield Figure(what="  sent beside them", value=arrival.beside_bytes, unit="B", goal=BESIDE_GOAL_BYTES, note=note)


def _stored(peer: PeerState) -> int:
    """Counts the events that a peer has stored. Its daemon is not asked: that would cost it time."""
    path = Path(peer.dir) / "coterie.db"
    with closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True)) as connection:
        count: int = connection.execute("SELECT max(position) FROM event").fetchone()[0]
    return count


def _answers(peer: PeerState) -> bool:
    try:
        client_of(peer).health()
    except UserError:
        return False
    return True


if __name__ == "__main__":
    main(measure)
