"""Tests that commits survive power cuts and SIGKILL, and that the run still finishes correctly.

Before a step starts, its state and the results of its dependencies must be on disk.
"""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from coterie.engine.journal.sqlite_journal import SqliteJournal
from kills.child import KEY, choose_dependencies, compute_expected_results
from kills.loop import kill_until
from support import power_cut
from support.nightly import mark_nightly

CHILD = Path(__file__).parent.parent.parent / "kills" / "child.py"
CUTS = 40
RESUMED = 3
CHILD_S_MAX = 60.0
SEED = 7


def _run(store: Path, ledger: Path, preload: dict[str, str]) -> str:
    process = subprocess.run(
        [sys.executable, str(CHILD), str(store), str(ledger)],
        env={**os.environ, **preload},
        capture_output=True,
        text=True,
        timeout=CHILD_S_MAX,
        check=False,
    )
    assert (process.returncode, process.stderr) == (0, "")
    return process.stdout


def _assert_durable(store: Path, started: list[str]) -> None:
    """Assert that the journal records the `started` steps and the results of their dependencies."""
    values = compute_expected_results()
    with closing(SqliteJournal(store)) as journal:
        record = journal.by_key(KEY)
        assert record is not None
        states = {row.position: row.state for row in journal.rows(record.id)}
        for step in started:
            assert states.get(int(step[1:])) in ("running", "completed")
            for need in choose_dependencies(int(step[1:])):
                assert states[need] == "completed"
        for position, state in states.items():
            if state == "completed":
                assert journal.result(record.id, position) == str(values[position]).encode()


@pytest.mark.system
def test_power_cut_preserves_the_dependencies_of_started_steps(tmp_path: Path) -> None:
    directory, log = tmp_path / "live", tmp_path / "log"
    directory.mkdir()
    preload = power_cut.make_recorder_env(power_cut.compile_recorder(tmp_path), directory, log)
    output = _run(directory / "engine.db", tmp_path / "ledger", preload)
    assert output.split()[0] == "completed"

    random, disk = Random(SEED), power_cut.SimulatedDisk(directory)
    records = list(power_cut.read_records(log))
    cuts = sorted(random.sample(range(len(records)), CUTS))
    resumed = set(random.sample(cuts, RESUMED))
    checked = 0
    for index, record in enumerate(records):
        disk.apply(record)
        if index not in cuts or not disk.marks:
            continue
        checked += 1
        image = tmp_path / f"cut-{index}"
        disk.write_image(image, random if index % 2 else None)
        _assert_durable(image / "engine.db", list(disk.marks))
        if index in resumed:
            assert _run(image / "engine.db", tmp_path / f"ledger-{index}", {}) == output
    assert checked > CUTS // 2


@pytest.mark.slow
@pytest.mark.parametrize("kills", [4, *mark_nightly([12])])
def test_repeatedly_killed_engine_finishes_its_run(kills: int) -> None:
    counters = kill_until(kills, seed=20)
    assert counters.kills == kills
    assert counters.runs >= 1
