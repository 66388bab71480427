"""Tests that acknowledged events survive SIGKILL or a truncated write-ahead log, with parents first."""

import itertools
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from itertools import accumulate, pairwise
from pathlib import Path
from random import Random
from typing import NoReturn

import pytest

from contracts.event_factory import get_cids, make_genesis, make_history, make_next_event, make_signing_key
from contracts.store_contract import read_stored_events
from coterie.node.store.sqlite import SqliteStore
from coterie_protocols.clock.event import Event
from coterie_protocols.encoding import Cid

pytestmark = pytest.mark.slow

KILLS = 30
AUTHORS = 3
BATCH_MAX = 8
ACKNOWLEDGEMENTS_MAX = 12  # per writer, before it is killed
CLOCK_EVENTS = 30
SPIN_MAX = 20_000  # busy-loop iterations between an acknowledgement and the kill (up to about 1 ms)


def test_killed_writer_loses_no_acknowledged_events(tmp_path: Path) -> None:
    assert _run_scenario("append", tmp_path / "coterie.db") == f"{KILLS} kills, nothing lost\n"


def test_log_replacement_is_atomic_under_sigkill(tmp_path: Path) -> None:
    assert _run_scenario("swap", tmp_path / "coterie.db") == f"{KILLS} kills, never a mixture\n"


def _run_scenario(scenario: str, path: Path) -> str:
    tests = str(Path(__file__).parents[3])
    result = subprocess.run(
        [sys.executable, __file__, scenario, str(path)],
        env={**os.environ, "PYTHONPATH": os.pathsep.join([tests, *sys.path])},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def test_truncated_wal_keeps_all_earlier_batches(tmp_path: Path) -> None:
    random = Random(3)
    events = make_history(200)
    boundaries = [0, *accumulate(random.randint(1, 20) for _ in range(15))]
    batches = [events[start:end] for start, end in pairwise(boundaries)]
    live = tmp_path / "live"
    live.mkdir()
    sizes: list[int] = []
    with closing(SqliteStore(live / "coterie.db")) as store:
        for batch in batches:
            store.append(batch)
            sizes.append((live / "coterie.db-wal").stat().st_size)
        for iteration in range(20):
            length = random.randint(0, sizes[-1])
            copy = tmp_path / str(iteration)
            copy.mkdir()
            for name in ("coterie.db", "coterie.db-wal"):
                shutil.copyfile(live / name, copy / name)
            _lose_tail(copy / "coterie.db-wal", length, random)
            _check_whole_batches(copy / "coterie.db", batches, acknowledged=sum(size <= length for size in sizes))


def _lose_tail(log: Path, length: int, random: Random) -> None:
    """Truncate the log at `length`, like a power failure before fsync, and sometimes append garbage."""
    size = log.stat().st_size
    os.truncate(log, length)
    if random.random() < 0.5:
        with log.open("ab") as file:
            file.write(random.randbytes(size - length))


def _check_whole_batches(path: Path, batches: list[list[Event]], acknowledged: int) -> None:
    with closing(SqliteStore(path)) as store:
        events = read_stored_events(store)
        assert store.quick_check() == ()
    expected = [event for batch in batches[:acknowledged] for event in batch]
    assert get_cids(events) == get_cids(expected)


def _kill_swaps(path: Path) -> None:
    random = Random(4)
    swapped = 0
    for _ in range(KILLS):
        swapped = _kill_a_writer(path, random, _swap_until_killed)
        with closing(SqliteStore(path)) as store:
            assert store.quick_check() == ()
            [checkpoint] = store.get_checkpoints()
            clocks = [_make_clock(number) for number in (swapped, swapped + 1)]
            [clock] = [clock for clock in clocks if checkpoint == clock[0]]
            assert get_cids(read_stored_events(store)) == get_cids(clock)
    assert swapped > KILLS
    print(f"{KILLS} kills, never a mixture")


def _swap_until_killed(path: Path, report: int, random: Random) -> NoReturn:
    """Replace the log repeatedly, staging each replacement in two parts."""
    try:
        store = SqliteStore(path)
        number = _get_clock_number(store)
        while True:
            clock, number = _make_clock(number + 1), number + 1
            cut = random.randrange(1, len(clock))
            store.stage(clock[:cut])
            store.stage(clock[cut:])
            store.promote_staged([clock[0].cid])
            os.write(report, f"{number}\n".encode())
    finally:
        os._exit(1)  # reached only on error; the parent's cleanup must not run in the child


def _get_clock_number(store: SqliteStore) -> int:
    """Return the number of the stored clock, or 0 if the store is empty."""
    first = next(store.replay(), None)
    numbers = itertools.count(1)
    return 0 if first is None else next(number for number in numbers if make_genesis(number).data == first)


def _make_clock(number: int) -> list[Event]:
    """Return the events of clock `number`, which has a single author."""
    events = [make_genesis(number)]
    for _ in range(CLOCK_EVENTS):
        events.append(make_next_event(number, events[0], events[-1], [events[-1]]))
    return events


def _kill_appends(path: Path) -> None:
    random = Random(2)
    acknowledged = 0
    for _ in range(KILLS):
        acknowledged = _kill_a_writer(path, random, _write_until_killed)
        with closing(SqliteStore(path)) as store:
            events = read_stored_events(store)
            assert len(events) == store.count() >= acknowledged, (len(events), acknowledged)
            assert store.quick_check() == ()
        _assert_parents_come_first(events)
    assert acknowledged > 2 * KILLS
    print(f"{KILLS} kills, nothing lost")


def _assert_parents_come_first(events: list[Event]) -> None:
    seen: set[Cid] = set()
    for event in events:
        header = event.header
        assert seen.issuperset(header.parents)
        assert header.prev is None or header.prev in seen
        seen.add(event.cid)


def _kill_a_writer(path: Path, random: Random, write: Callable[[Path, int, Random], NoReturn]) -> int:
    """Start a writer, kill it at a random moment, and return the last number that it acknowledged."""
    reading, writing = os.pipe()
    seed = random.randrange(2**32)
    child = os.fork()
    if child == 0:
        os.close(reading)
        write(path, writing, Random(seed))
    os.close(writing)
    with os.fdopen(reading, "rb") as acknowledgements:
        last = b""
        for _ in range(random.randint(1, ACKNOWLEDGEMENTS_MAX)):
            last = acknowledgements.readline()
        for _ in range(random.randrange(SPIN_MAX)):
            pass
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
        for line in acknowledgements:
            last = line
    return int(last)


def _write_until_killed(path: Path, report: int, random: Random) -> NoReturn:
    try:
        store = SqliteStore(path)
        events = read_stored_events(store) or [make_genesis()]
        store.append(events)
        while True:
            batch: list[Event] = []
            for _ in range(random.randint(1, BATCH_MAX)):
                event = _next_event(events, random)
                batch.append(event)
                events.append(event)
            store.append(batch)
            os.write(report, f"{len(events)}\n".encode())
    finally:
        os._exit(1)  # reached only on error; the parent's cleanup must not run in the child


def _next_event(events: list[Event], random: Random) -> Event:
    number = random.randint(1, AUTHORS)
    author = make_signing_key(number).peer_id
    prev = next((event for event in reversed(events) if event.header.author == author), None)
    return make_next_event(number, events[0], prev, random.sample(events[-4:], min(2, len(events))), str(len(events)))


if __name__ == "__main__":
    {"append": _kill_appends, "swap": _kill_swaps}[sys.argv[1]](Path(sys.argv[2]))
