"""Benchmark of saving a job's state to a second real daemon after a change of 1%, beside `restic backup`.

The job itself runs both commands on the same directory. restic writes to a local repository, without a second machine.
"""

import json
import re
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main
from coterie.app.init_and_join import init_coterie, join
from coterie.formats.quantities import parse_size_bytes
from support.daemon_with_history import OFFLINE_SETTINGS
from support.real_daemon import DaemonProcess, kill_on_exit, until

MEGABYTES: Final = {Effort.QUICK: (50,), Effort.NORMAL: (50, 500), Effort.LONG: (50, 500)}
WAIT_S_MAX: Final = 900.0
JOB: Final = """
import json, os, random, sqlite3, subprocess, sys, time
from pathlib import Path

kind, size, top, restic = sys.argv[1], int(sys.argv[2]), Path(sys.argv[3]), sys.argv[4]
os.environ |= {"RESTIC_REPOSITORY": str(top / "restic"), "RESTIC_PASSWORD": "bench"}
chance = random.Random(0)
count = size // 10_000

def write(numbers):
    if kind == "files":
        for number in numbers:
            Path(f"data/{number % 100}").mkdir(exist_ok=True)
            Path(f"data/{number % 100}/{number}").write_bytes(chance.randbytes(10_000))
        return
    with sqlite3.connect("data/pages.db") as db:
        db.execute("CREATE TABLE IF NOT EXISTS pages (url TEXT UNIQUE, body BLOB)")
        rows = ((chance.randbytes(16).hex(), chance.randbytes(10_000)) for _ in numbers)
        db.executemany("INSERT INTO pages VALUES (?, ?)", rows)

def run(*command):
    started = time.monotonic()
    message = subprocess.run(command, check=True, capture_output=True, text=True).stderr
    return time.monotonic() - started, message

run(restic, "init")
rounds = []
for numbers in (range(count), *(chance.sample(range(count), count // 100) for _ in range(3))):
    write(numbers)
    os.sync()
    seconds, message = run("coterie", "state", "save")
    restic_s, _ = run(restic, "backup", "data")
    stored = sum(file.stat().st_size for file in top.glob("holder/job-state/*.db"))
    rounds.append({"seconds": seconds, "message": message, "restic_s": restic_s, "stored": stored})
(top / "rounds.json").write_text(json.dumps(rounds))
"""


def read_peak_mb(daemon: DaemonProcess) -> float:
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{daemon.pid}/status").read_text())[1]) / 1000


def run_job(top: Path, command: str) -> float:
    """Return by how much the peak memory of either daemon has grown."""
    steps = [{"uses": "coterie/state@v1", "with": {"path": "data"}}, {"run": command}]
    (top / "job.yml").write_text(json.dumps({"on": "push", "jobs": {"job": {"runs-on": "linux", "steps": steps}}}))
    worker = DaemonProcess(top / "worker", settings=OFFLINE_SETTINGS)
    holder = DaemonProcess(top / "holder", settings={**OFFLINE_SETTINGS, "slots": 0})
    init_coterie(worker.data_dir, "team")
    with kill_on_exit(worker, holder):
        worker.start().wait_until_ready()
        join(holder.data_dir, worker.run_command("invite").stdout.strip(), "holder", (), 0)
        holder.start().wait_until_ready()
        until(worker.client.status, lambda status: status["connected"], WAIT_S_MAX)
        idle_mb = [read_peak_mb(worker), read_peak_mb(holder)]
        run = worker.wait_until_finished(worker.submit(top / "job.yml"), WAIT_S_MAX)
        assert run["status"] == "success", worker.run_command("logs", run["run"]).stdout
        return max(read_peak_mb(worker) - idle_mb[0], read_peak_mb(holder) - idle_mb[1])


def measure_case(top: Path, kind: str, megabytes: int, restic: str) -> Iterator[Figure]:
    size = megabytes * 10**6
    (top / "job.py").write_text(JOB)
    growth_mb = run_job(top, f"{sys.executable} {top / 'job.py'} {kind} {size} {top} {restic}")
    first, *later = json.loads((top / "rounds.json").read_text())
    for save in (first, *later):
        sent, pause = re.search(r"\(([^(]+) sent\).*paused for (\S+) s", save["message"]).groups()
        save |= {"sent": parse_size_bytes(sent), "pause_s": float(pause)}
    case = f"{megabytes} MB, {kind}"
    for what, saves in (("first save", [first]), ("save of 1%", later)):
        seconds, restic_s, pause_s = (median(save[key] for save in saves) for key in ("seconds", "restic_s", "pause_s"))
        yield Figure(
            what=f"{case}: {what}",
            value=seconds,
            unit="s",
            goal=2 * restic_s if saves is later else None,
            floor=restic_s,
            floor_is="restic backup",
            note=f"paused for {pause_s} s",
        )
    yield Figure(what=f"{case}: transferred", value=100 * max(save["sent"] for save in later) / size, unit="%", goal=5)
    stored = (later[-1]["stored"] - first["stored"]) / len(later)
    yield Figure(what=f"{case}: growth of the copy", value=100 * stored / size, unit="%", goal=5)
    yield Figure(what=f"{case}: added peak memory", value=growth_mb, unit="MB")


def measure(effort: Effort) -> Iterator[Figure]:
    restic = shutil.which("restic")
    if restic is None:
        sys.exit("this benchmark needs restic: sudo apt install restic")
    for megabytes in MEGABYTES[effort]:
        for kind in ("files", "database"):
            with tempfile.TemporaryDirectory(prefix="coterie-bench-") as directory:
                yield from measure_case(Path(directory), kind, megabytes, restic)


if __name__ == "__main__":
    main(measure)
