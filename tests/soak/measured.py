"""Samples the resource usage of daemons over time and evaluates its growth."""

import os
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import psutil

from coterie.app.testnet.state import PeerState
from soak.levels import Trend, fit_trend

MEMORY: Final = "memory"
WAKE_UPS: Final = "wakeups per second"
GROWTH_ALLOWANCE: Final = {
    MEMORY: 40e6,  # database pages, 256 run records and 8,192 event headers
    "disk: served-jobs.jsonl": 4.2e6,
    **dict.fromkeys(("disk: coterie.db", "disk: blobs", "disk: blocks.db", "disk: room.db"), float("inf")),
    "disk: daemon.log": float("inf"),
}
"""The allowed growth in bytes per resource, for caches that fill up and data retained by `keep`."""
RUN_BYTES: Final = 2_000
"""The memory that each run's summary occupies permanently, in bytes."""


class ResourceSamples:
    """Resource samples, averaged over several daemons."""

    def __init__(self, peers: Sequence[PeerState]) -> None:
        self.runs: list[int] = []
        self._peers = peers
        self._looks: list[Counter[str]] = []
        self._switches = 0.0
        self._at_s = 0.0

    def look(self, runs: int) -> None:
        """Take one sample. `runs` is the number of runs started so far."""
        usage = Counter[str]()
        for peer in self._peers:
            usage.update(_read_memory(peer.pid))
            usage.update(_count_descriptors(peer.pid))
            usage.update(_measure_disk_usage(Path(peer.dir)))
        now, switched = time.monotonic(), sum(map(_count_wakeups, self._peers))
        if self._at_s:
            usage[WAKE_UPS] = (switched - self._switches) / (now - self._at_s)  # type: ignore[assignment]
            self.runs.append(runs)
            self._looks.append(Counter({name: value / len(self._peers) for name, value in usage.items()}))  # type: ignore[misc]
        self._at_s, self._switches = now, switched

    def __str__(self) -> str:
        last = self._looks[-1] if self._looks else Counter[str]()
        return f"{last[MEMORY] / 1e6:.1f} MB, {last[WAKE_UPS]:.0f} wakeups per second"

    def first(self, name: str) -> float:
        """Return the first sample of a resource."""
        return self._looks[0][name]

    def trends(self) -> dict[str, Trend]:
        """Return the trend of each resource."""
        names = sorted({name for sample in self._looks for name in sample})
        return {name: fit_trend([sample[name] for sample in self._looks]) for name in names}


def report_verdicts(measured: ResourceSamples) -> bool:
    """Print a verdict for each resource, and return whether none grew unexpectedly."""
    runs = measured.runs[-1] - measured.runs[len(measured.runs) // 2]
    all_level = True
    print(f"{'':<28}{'mean':>14}{'grew by':>14}{'noise':>14}   in the second half, with {runs} runs")
    for name, result in measured.trends().items():
        since_start = result.mean + result.growth / 2 - measured.first(name)
        allowance = GROWTH_ALLOWANCE.get(name, 0.0) + (RUN_BYTES * measured.runs[-1] if name == MEMORY else 0.0)
        verdict = "level" if not result.grows() else "GREW" if since_start > allowance else "grew by design"
        per_run = f": {result.growth / runs:,.0f} bytes per run" if verdict != "level" and runs else ""
        all_level = all_level and verdict != "GREW"
        print(f"{name:<28}{result.mean:>14,.1f}{result.growth:>14,.1f}{result.noise:>14,.1f}   {verdict}{per_run}")
    return all_level


def _count_wakeups(peer: PeerState) -> int:
    """Return the number of wakeups of the event loop thread. Other threads are short-lived."""
    return psutil.Process(peer.pid).num_ctx_switches().voluntary


def _read_memory(pid: int) -> Counter[str]:
    process = psutil.Process(pid)
    return Counter({MEMORY: process.memory_full_info().uss, "threads": process.num_threads()})


def _count_descriptors(pid: int) -> Counter[str]:
    """Count open file descriptors by type. Anything with a path counts as a file."""
    usage = Counter[str]()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        try:
            target = os.readlink(descriptor)
        except FileNotFoundError:
            continue  # closed in the meantime
        usage[f"open: {'file' if target.startswith('/') else target.split(':')[0]}"] += 1
    return usage


def _measure_disk_usage(directory: Path) -> Counter[str]:
    """Return the disk usage of each entry in the data directory, counting a database with its journals."""
    usage = Counter[str]()
    for parent, _, files in os.walk(directory):
        inside = Path(parent).relative_to(directory).parts
        for file in files:
            try:
                size = 512 * (Path(parent) / file).lstat().st_blocks
            except FileNotFoundError:
                continue
            usage[f"disk: {inside[0] if inside else file.removesuffix('-wal').removesuffix('-shm')}"] += size
    return usage
