"""Tests that the resources of a process are measured, and that growth is told from growth by design."""

import os
from pathlib import Path

import pytest

from coterie.admin.testnet.state import PeerState
from soak.measured import Measured, verdicts

LOOKS = 40


def measure(folder: Path, growing: str) -> Measured:
    """Measures this process, with a file that grows."""
    measured = Measured([PeerState("one", str(folder), "", pid=os.getpid())])
    for look in range(LOOKS):
        with (folder / growing).open("ab") as file:
            file.write(bytes(8192))
        measured.look(runs=look)
    return measured


def test_a_file_that_grows_is_named(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert not verdicts(measure(tmp_path, "leak"))
    (line,) = [line for line in capsys.readouterr().out.splitlines() if "GREW" in line]
    assert line.startswith("disk: leak")
    assert line.endswith(" bytes a run")


def test_what_grows_by_design_is_told_with_its_bytes_a_run(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert verdicts(measure(tmp_path, "coterie.db"))
    assert "grew by design" in capsys.readouterr().out
