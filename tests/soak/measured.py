"""Measures the resources of daemons as time goes by, each part by its name, and judges their growth."""

import os
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import psutil

from coterie.admin.testnet.state import PeerState
from soak.levels import Trend, trend

MEMORY: Final = "memory"
WAKE_UPS: Final = "wake-ups a second"
ROOM: Final = {
    MEMORY: 40e6,  # pages of databases, the records of 256 runs, the headers of 8,192 events
    "disk: served-jobs.jsonl": 4.2e6,
    **dict.fromkeys(("disk: coterie.db", "disk: blobs", "disk: blocks.db", "disk: room.db"), float("inf")),
    "disk: daemon.log": float("inf"),
}
"""The bytes by which a part may grow since the start: until its caches are full, or as long as `keep` keeps things."""
RUN_BYTES: Final = 2_000
"""The bytes that the summary of each run takes up in memory for good."""


class Measured:
    """The measurements of several daemons; each number is their mean."""

    def __init__(self, peers: Sequence[PeerState]) -> None:
        self.runs: list[int] = []
        self._peers = peers
        self._looks: list[Counter[str]] = []
        self._switches = 0.0
        self._at_s = 0.0

    def look(self, runs: int) -> None:
        """Measures once; `runs` have begun until now."""
        found = Counter[str]()
        for peer in self._peers:
            found.update(_memory_of(peer.pid))
            found.update(_descriptors_of(peer.pid))
            found.update(_disk_of(Path(peer.dir)))
        now, switched = time.monotonic(), sum(map(_switches_of, self._peers))
        if self._at_s:
            found[WAKE_UPS] = (switched - self._switches) / (now - self._at_s)  # type: ignore[assignment]
            self.runs.append(runs)
            self._looks.append(Counter({name: value / len(self._peers) for name, value in found.items()}))  # type: ignore[misc]
        self._at_s, self._switches = now, switched

    def __str__(self) -> str:
        last = self._looks[-1] if self._looks else Counter[str]()
        return f"{last[MEMORY] / 1e6:.1f} MB, {last[WAKE_UPS]:.0f} wake-ups a second"

    def first(self, name: str) -> float:
        """The first measurement of a part."""
        return self._looks[0][name]

    def trends(self) -> dict[str, Trend]:
        """The trend of each part."""
        names = sorted({name for look in self._looks for name in look})
        return {name: trend([look[name] for look in self._looks]) for name in names}


def verdicts(measured: Measured) -> bool:
    """Prints what became of each part; was all level that should be?"""
    runs = measured.runs[-1] - measured.runs[len(measured.runs) // 2]
    all_level = True
    print(f"{'':<28}{'mean':>14}{'grew by':>14}{'chance':>14}   in the second half, with {runs} runs")
    for name, found in measured.trends().items():
        since_start = found.mean + found.growth / 2 - measured.first(name)
        room = ROOM.get(name, 0.0) + (RUN_BYTES * measured.runs[-1] if name == MEMORY else 0.0)
        word = "level" if not found.grows() else "GREW" if since_start > room else "grew by design"
        a_run = f": {found.growth / runs:,.0f} bytes a run" if word != "level" and runs else ""
        all_level = all_level and word != "GREW"
        print(f"{name:<28}{found.mean:>14,.1f}{found.growth:>14,.1f}{found.noise:>14,.1f}   {word}{a_run}")
    return all_level


def _switches_of(peer: PeerState) -> int:
    """Counts the wake-ups of the event loop's thread so far. Other threads come and go."""
    return psutil.Process(peer.pid).num_ctx_switches().voluntary


def _memory_of(pid: int) -> Counter[str]:
    process = psutil.Process(pid)
    return Counter({MEMORY: process.memory_full_info().uss, "threads": process.num_threads()})


def _descriptors_of(pid: int) -> Counter[str]:
    """Counts open descriptors by their kinds; what is open under a path is a file."""
    found = Counter[str]()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        try:
            target = os.readlink(descriptor)
        except FileNotFoundError:
            continue  # closed by now
        found[f"open: {'file' if target.startswith('/') else target.split(':')[0]}"] += 1
    return found


def _disk_of(folder: Path) -> Counter[str]:
    """Measures the entries of the data directory; a database and its journals are one."""
    found = Counter[str]()
    for place, _, files in os.walk(folder):
        inside = Path(place).relative_to(folder).parts
        for file in files:
            try:
                size = 512 * (Path(place) / file).lstat().st_blocks
            except FileNotFoundError:
                continue
            found[f"disk: {inside[0] if inside else file.removesuffix('-wal').removesuffix('-shm')}"] += size
    return found
