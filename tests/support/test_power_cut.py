"""Tests for the power cut harness, which simulates what a disk holds after a power failure."""

import os
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest

from support import power_cut

pytestmark = pytest.mark.system

PROGRAM = """
import os, sys
from pathlib import Path
from support import power_cut
top = Path(sys.argv[1])
def sync(path):
    file = os.open(path, os.O_RDONLY)
    os.fsync(file)
    os.close(file)
(top / "kept").write_bytes(b"1" * 2000)
sync(top / "kept")
sync(top)
power_cut.mark("kept is named and synced")
(top / "new").mkdir()
(top / "draft").write_bytes(b"draft")
sync(top / "draft")
(top / "draft").rename(top / "new" / "final")
power_cut.mark("renamed")
sync(top / "new")
power_cut.mark("the folder is synced, and not the one above it")
sync(top)
power_cut.mark("all is synced")
with open(top / "kept", "r+b") as file:
    file.seek(1000)
    file.write(b"2" * 1000)
    file.truncate(1500)
os.unlink(top / "new" / "final")
power_cut.mark("nothing of that is")
os.kill(os.getpid(), 9)
"""


def _read_files(directory: Path) -> dict[str, bytes]:
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.fixture
def records(tmp_path: Path) -> list[power_cut.Record]:
    directory, log = tmp_path / "live", tmp_path / "log"
    directory.mkdir()
    library = power_cut.compile_recorder(tmp_path)
    process = subprocess.run(
        [sys.executable, "-c", PROGRAM, str(directory)],
        env={
            **os.environ,
            "PYTHONPATH": os.pathsep.join([str(Path(power_cut.__file__).parent.parent), *sys.path]),
            **power_cut.make_recorder_env(library, directory, log),
        },
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (process.returncode, process.stderr) == (-9, "")
    assert _read_files(directory) == {"kept": b"1" * 1000 + b"2" * 500}
    return list(power_cut.read_records(log))


def test_unsynced_writes_are_lost(tmp_path: Path, records: list[power_cut.Record]) -> None:
    disk, image = power_cut.SimulatedDisk(tmp_path / "live"), tmp_path / "image"
    kept, final = {"kept": b"1" * 2000}, {"new/final": b"draft"}
    expected = [kept, kept, kept, {**kept, **final}, {**kept, **final}]
    images: list[dict[str, bytes]] = []
    for record in records:
        disk.apply(record)
        if record.kind == "m":
            disk.write_image(image)
            images.append(_read_files(image))
    assert images == expected
    assert disk.marks[-1] == "nothing of that is"


def test_unsynced_writes_may_survive_partially(tmp_path: Path, records: list[power_cut.Record]) -> None:
    disk, image = power_cut.SimulatedDisk(tmp_path / "live"), tmp_path / "image"
    for record in records:
        disk.apply(record)
    random, contents, names = Random(1), set[bytes](), set[bool]()
    for _ in range(100):
        disk.write_image(image, random)
        files = _read_files(image)
        contents.add(files["kept"])
        names.add("new/final" in files)
    torn = b"1" * 1000 + b"2" * power_cut.SECTOR_BYTES
    assert contents >= {
        b"1" * 2000,
        b"1" * 1500,
        b"1" * 1000 + b"2" * 1000,
        b"1" * 1000 + b"2" * 500,
        torn + b"1" * 488,
    }
    assert names == {True, False}
    disk.write_image(image)
    reloaded = power_cut.SimulatedDisk(tmp_path / "live", base=image)
    reloaded.write_image(tmp_path / "copy")
    assert _read_files(tmp_path / "copy") == {"kept": b"1" * 2000, "new/final": b"draft"}


def test_a_torn_record_is_skipped(tmp_path: Path, records: list[power_cut.Record]) -> None:
    log = tmp_path / "log"
    os.truncate(log, log.stat().st_size - 3)
    assert list(power_cut.read_records(log)) == records[:-1]
