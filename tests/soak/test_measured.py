"""Tests that process resources are measured and that leaks are distinguished from expected growth."""

import os
from pathlib import Path

import pytest

from coterie.app.testnet.state import PeerState
from soak.measured import ResourceSamples, report_verdicts

pytestmark = pytest.mark.slow

SAMPLES = 40


def measure(directory: Path, growing: str) -> ResourceSamples:
    """Sample this process while a file grows."""
    measured = ResourceSamples([PeerState("one", str(directory), "", pid=os.getpid())])
    for index in range(SAMPLES):
        with (directory / growing).open("ab") as file:
            file.write(bytes(8192))
        measured.look(runs=index)
    return measured


def test_growing_file_is_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert not report_verdicts(measure(tmp_path, "leak"))
    (line,) = [line for line in capsys.readouterr().out.splitlines() if "GREW" in line]
    assert line.startswith("disk: leak")
    assert line.endswith(" bytes per run")


def test_expected_growth_is_reported_but_passes(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert report_verdicts(measure(tmp_path, "coterie.db"))
    assert "grew by design" in capsys.readouterr().out
