"""Benchmark of repair between two real daemons, of which only one has the files of the runs."""

import os
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main
from coterie.app.init_and_join import IDENTITY_FILE, init_coterie, join, read_membership
from coterie.node.network.identity_file import load_identity
from coterie.node.store.blobs.file_blobs import FileBlobs
from coterie.node.store.sqlite import SqliteStore
from support.daemon_with_history import OFFLINE_SETTINGS
from support.organization_history import Organization
from support.real_daemon import DaemonProcess, kill_on_exit, until

RUNS: Final = {Effort.QUICK: (1_000,), Effort.NORMAL: (1_000, 10_000), Effort.LONG: (1_000, 10_000)}
WAIT_S_MAX: Final = 1800.0


def write_history(data_dir: Path, runs: int) -> FileBlobs:
    init_coterie(data_dir, "team")
    key = load_identity(data_dir / IDENTITY_FILE)
    events = list(read_membership(data_dir, key).events)
    blobs = FileBlobs(data_dir / "blobs", 2**30)
    Organization(key, events, blobs, age_ms=60_000 * (runs + 60)).fill(10, runs)
    with closing(SqliteStore(data_dir / "coterie.db")) as store:
        store.append(events)
    return blobs


def time_local_copy(source: FileBlobs, directory: Path) -> float:
    target = FileBlobs(directory, 2**30)
    started = time.monotonic()
    for cid in source.list_cids():
        target.put(source.read_bytes(cid))
    return time.monotonic() - started


def read_cpu_s(*daemons: DaemonProcess) -> float:
    fields = (Path(f"/proc/{daemon.pid}/stat").read_text().rpartition(")")[2].split() for daemon in daemons)
    return sum(int(values[11]) + int(values[12]) for values in fields) / os.sysconf("SC_CLK_TCK")


def time_hand_over(daemon: DaemonProcess) -> float:
    started = time.monotonic()
    progress = daemon.client.post("/v1/members/hand-over", {})
    while not progress["is_finished"]:
        progress = daemon.client.post("/v1/members/hand-over", {"follow": True})
    assert progress["remaining"]["files"] == 0, progress
    return time.monotonic() - started


def measure_runs(directory: Path, runs: int) -> Iterator[Figure]:
    blobs = write_history(directory / "old", runs)
    local_s = time_local_copy(blobs, directory / "copy")
    settings = {**OFFLINE_SETTINGS, "slots": 0}
    old, new = (DaemonProcess(directory / name, settings=settings) for name in ("old", "new"))
    with kill_on_exit(old, new):
        old.start().wait_until_ready()
        join(new.data_dir, old.run_command("invite").stdout.strip(), "new", (), 0)
        new.start().wait_until_ready()
        until(lambda: new.client.status()["events"] == old.client.status()["events"], bool, WAIT_S_MAX)
        missing = set(blobs.list_cids()) - set(FileBlobs(new.data_dir / "blobs", 2**30).list_cids())
        for what in (f"copying {len(missing):,} files", "comparing all files"):
            events = old.client.status()["events"]
            cpu_s = read_cpu_s(old, new)
            seconds = time_hand_over(old)
            note = f"{read_cpu_s(old, new) - cpu_s:.1f} s of CPU, {old.client.status()['events'] - events} events"
            yield Figure(
                what=f"{runs:,} runs: {what}",
                value=seconds,
                unit="s",
                floor=local_s,
                floor_is="a durable local copy",
                note=note,
            )


def measure(effort: Effort) -> Iterator[Figure]:
    for runs in RUNS[effort]:
        with tempfile.TemporaryDirectory(prefix="coterie-bench-") as directory:
            yield from measure_runs(Path(directory), runs)


if __name__ == "__main__":
    main(measure)
