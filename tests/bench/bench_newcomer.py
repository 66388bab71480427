"""Benchmark of joining a coterie with a long history: from the new daemon's start until its first job ends.

Only the new peer can run that job. The floor is the same measurement with a short history and the same number of
unfinished runs.
"""

import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main
from bench.testnets import submit, wait_until_finished
from coterie.app.init_and_join import join
from coterie.system.wall_clock import unix_ms
from support.daemon_with_history import OFFLINE_SETTINGS, make_daemon_with_history
from support.real_daemon import DaemonProcess, kill_on_exit, until

EVENTS = {Effort.QUICK: 5_000, Effort.NORMAL: 100_000, Effort.LONG: 400_000}
YOUNG_EVENTS = 1_000
TIMES_FLOOR_MAX = 2.0
AGO_MS = 10 * 86_400_000
LABEL = "new"
FULL_SYNC_S_MAX = 600.0


def time_first_job(folder: Path, events: int) -> tuple[float, float]:
    """Return the seconds until the new peer finishes its first job, and until it has the whole clock."""
    old = make_daemon_with_history(folder / "old", events, unix_ms() - AGO_MS)
    new = DaemonProcess(folder / "new", settings={**OFFLINE_SETTINGS, "slots": 1, "labels": [LABEL]})
    with kill_on_exit(old, new):
        old.start().wait_until_ready()
        old.stop()  # writes a snapshot of the replayed events
        old.start().wait_until_ready()
        token = old.client.invite({"roles": ["work"], "uses": 1, "valid_s": 600.0})["token"]
        join(folder / "new", token, "new", (LABEL,), 1)
        run = submit(old.client, "true", LABEL)["run"]
        start_time = time.perf_counter()
        new.start()
        ended = wait_until_finished(old.client, run, FULL_SYNC_S_MAX)
        job_s = time.perf_counter() - start_time
        assert ended["status"] == "success", ended
        until(lambda: new.client.clock()["digest"] == old.client.clock()["digest"], bool, FULL_SYNC_S_MAX)
        return job_s, time.perf_counter() - start_time


def measure(effort: Effort) -> Iterator[Figure]:
    """Compare a short history with a long one."""
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as name:
        young_s, _ = time_first_job(Path(name, "young"), YOUNG_EVENTS)
        old_s, whole_s = time_first_job(Path(name, "aged"), EVENTS[effort])
    yield Figure(
        what=f"a new peer's first job, after {EVENTS[effort]:,} events",
        value=old_s,
        unit="s",
        goal=TIMES_FLOOR_MAX * young_s,
        floor=young_s,
        floor_is="in a young coterie",
        note=f"it has the whole clock after {whole_s:.0f} s",
    )


if __name__ == "__main__":
    main(measure)
