"""Crash tests: after a kill or a power cut, the journal has every acknowledged commit and no partial one."""

import os
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from random import Random
from typing import NoReturn

import pytest

from coterie.engine.journal.file import Durability
from coterie.engine.journal.sqlite_journal import SqliteJournal
from support import power_cut
from support.journal_model import (
    INLINE_BYTES_MAX,
    NOW_MS,
    Call,
    JournalModel,
    apply_to_journal,
    assert_execution_matches,
    generate_workload,
)

KILLS = 25
CALLS = 400  # workload length, shared by successive writers
ACKNOWLEDGEMENTS_MAX = 12  # per writer, before it is killed
SPIN_MAX = 20_000  # busy-loop iterations between an acknowledgement and the kill (up to about 1 ms)
CUT_CALLS = 150  # workload length in the power cut tests
CUTS = 100
KILL_SEED, CUT_SEED = 5, 6


def _run(*arguments: str, preload: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    tests = str(Path(__file__).parent.parent.parent)
    return subprocess.run(
        [sys.executable, __file__, *arguments],
        env={**os.environ, "PYTHONPATH": os.pathsep.join([tests, *sys.path]), **(preload or {})},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )


def _open(path: Path, durability: Durability = "strict") -> SqliteJournal:
    return SqliteJournal(path, durability=durability, result_inline_bytes_max=INLINE_BYTES_MAX)


def _assert_recovered(path: Path, calls: list[Call], acknowledged: int, lost_max: int = 0) -> int:
    """Assert that the journal reflects a prefix of `calls`, and return the length of that prefix.

    The prefix may be one call longer than `acknowledged`, or up to `lost_max` calls shorter.
    """
    with closing(_open(path)) as journal:
        assert journal.quick_check() == ()
        candidates = range(min(acknowledged + 1, len(calls)), max(acknowledged - lost_max, 0) - 1, -1)
        return next(count for count in candidates if _matches(journal, calls[:count], last=count == candidates[-1]))


def _matches(journal: SqliteJournal, calls: list[Call], last: bool) -> bool:
    """Return whether the journal reflects exactly `calls`. If `last` is set, raise the mismatch instead."""
    model = JournalModel()
    for call in calls:
        model.apply(call)
    try:
        model.assert_matches(journal)
    except AssertionError:
        if last:
            raise
        return False
    return True


@pytest.mark.slow
def test_killed_writer_loses_no_acknowledged_commit(tmp_path: Path) -> None:
    process = _run("kill", str(tmp_path / "journal.db"))
    assert (process.returncode, process.stdout) == (0, f"{KILLS} kills, nothing lost\n"), (
        process.stdout + process.stderr
    )


def _record_writes(tmp_path: Path, *arguments: str) -> tuple[power_cut.SimulatedDisk, list[power_cut.Record]]:
    directory, log = tmp_path / "live", tmp_path / "log"
    directory.mkdir()
    library = power_cut.compile_recorder(tmp_path)
    process = _run(
        *arguments, str(directory / "journal.db"), preload=power_cut.make_recorder_env(library, directory, log)
    )
    assert (process.returncode, process.stderr) == (0, ""), process.stderr
    return power_cut.SimulatedDisk(directory), list(power_cut.read_records(log))


def _simulate_cuts(
    records: Iterable[power_cut.Record], disk: power_cut.SimulatedDisk, random: Random, target: Path
) -> Iterable[int]:
    """Write a disk image at random points, and yield the number of marks recorded before each."""
    listed = list(records)
    instants = set(random.sample(range(len(listed)), min(CUTS, len(listed))))
    for at, record in enumerate(listed):
        disk.apply(record)
        if at in instants:
            disk.write_image(target, random if random.random() < 0.6 else None)
            yield len(disk.marks)


@pytest.mark.system
@pytest.mark.parametrize("durability", ["strict", "relaxed"])
def test_power_cut_loses_no_acknowledged_commit(tmp_path: Path, durability: Durability) -> None:
    """Relaxed durability may lose the most recent commits. Strict durability loses none."""
    disk, records = _record_writes(tmp_path, "write", durability)
    calls = generate_workload(CUT_SEED, CUT_CALLS)
    assert sum(record.kind == "m" for record in records) == CUT_CALLS
    assert any(record.kind == "r" for record in records), "large results were written as files"
    cut = tmp_path / "cut"
    lost = 0
    for acknowledged in _simulate_cuts(records, disk, Random(7), cut):
        lost_max = CUT_CALLS if durability == "relaxed" else 0
        if (cut / "journal.db").exists():
            lost = max(lost, acknowledged - _assert_recovered(cut / "journal.db", calls, acknowledged, lost_max))
        else:
            assert acknowledged == 0
    assert lost <= 0 if durability == "strict" else lost > 0


@pytest.mark.system
def test_power_cut_during_pruning_leaves_no_partial_execution(tmp_path: Path) -> None:
    disk, records = _record_writes(tmp_path, "prune")
    model = JournalModel()
    for call in generate_workload(CUT_SEED, CUT_CALLS):
        model.apply(call)
    written = next(at for at, record in enumerate(records) if record.data == b"written")
    for record in records[: written + 1]:
        disk.apply(record)
    cut = tmp_path / "cut"
    remaining_counts: set[int] = set()
    for _ in _simulate_cuts(records[written + 1 :], disk, Random(8), cut):
        with closing(_open(cut / "journal.db")) as journal:
            assert journal.quick_check() == ()
            remaining = [record.id for record in journal.executions(1_000)]
            for id_ in remaining:
                assert_execution_matches(journal, model.executions[id_])
            assert {record.id for record in journal.unfinished()} == _list_unfinished(model)
            remaining_counts.add(len(remaining))
            journal.prune(0, 0, NOW_MS * 2)
            assert {record.id for record in journal.executions(1_000)} == _list_unfinished(model)
            files = {path.name for path in (cut / "journal.db.results").glob("??/*")}
            assert files >= {row.result_blob for id_ in _list_unfinished(model) for row in journal.rows(id_)} - {None}
            assert files == _list_result_files(cut / "journal.db")
    assert len(remaining_counts) > 1


def _list_result_files(path: Path) -> set[str]:
    with closing(sqlite3.connect(path)) as database:
        return {row[0] for row in database.execute("SELECT cid FROM result_file")}


def _list_unfinished(model: JournalModel) -> set[str]:
    return {
        id_ for id_, execution in model.executions.items() if execution.record.state in ("pending", "running", "paused")
    }


def _main_kill(path: Path) -> None:
    random, calls, count = Random(KILL_SEED), generate_workload(KILL_SEED, CALLS), 0
    for _ in range(KILLS):
        count = _assert_recovered(path, calls, _kill_a_writer(path, calls, count, random))
    assert count > 2 * KILLS
    print(f"{KILLS} kills, nothing lost")


def _kill_a_writer(path: Path, calls: list[Call], begin: int, random: Random) -> int:
    """Start a writer, kill it at a random point, and return the total number of acknowledged calls."""
    reading, writing = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(reading)
        _write_until_killed(path, calls[begin:], writing)
    os.close(writing)
    with os.fdopen(reading, "rb") as acknowledgements:
        count = begin
        for _ in range(random.randint(0, ACKNOWLEDGEMENTS_MAX)):
            count += acknowledgements.readline() == b"done\n"
        for _ in range(random.randrange(SPIN_MAX)):
            pass
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
        return count + sum(line == b"done\n" for line in acknowledgements)


def _write_until_killed(path: Path, calls: list[Call], report: int) -> NoReturn:
    try:
        journal = _open(path)
        for call in calls:
            apply_to_journal(journal, call)
            os.write(report, b"done\n")
        signal.pause()
    finally:
        os._exit(1)  # reached only on error; the parent's cleanup must not run in the child


def _main_write(durability: Durability, path: Path) -> None:
    with closing(_open(path, durability)) as journal:
        for count, call in enumerate(generate_workload(CUT_SEED, CUT_CALLS)):
            apply_to_journal(journal, call)
            power_cut.mark(f"{count + 1}")
            if count % 20 == 19:
                journal.compact()


def _main_prune(path: Path) -> None:
    with closing(_open(path)) as journal:
        for call in generate_workload(CUT_SEED, CUT_CALLS):
            apply_to_journal(journal, call)
        power_cut.mark("written")
        journal.prune(0, 0, NOW_MS * 2)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["kill", place]:
            _main_kill(Path(place))
        case ["write", "strict" | "relaxed" as chosen, place]:
            _main_write(chosen, Path(place))
        case ["prune", place]:
            _main_prune(Path(place))
        case _:
            raise ValueError(sys.argv)
