"""Benchmark of the same no-op tasks on Coterie's engine and on engines from PyPI: `python bench_peers.py`.

The other engines are installed into .venv-peers on first use. Each figure states the engine's durability, because only
equal durability is comparable.
"""

import json
import statistics
import subprocess
import sys
import tempfile
import venv
from collections.abc import Iterator
from pathlib import Path
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_engine import CHAIN, FAN, build_chain, build_fan_out, time_engine
from bench.figures import Effort, Figure, main

HERE: Final = Path(__file__).resolve().parent
ENVIRONMENT: Final = HERE.parent.parent / ".venv-peers"
VERSIONS: Final = ("dbos==3.4.0", "huey==3.5.4", "luigi==3.8.1", "parsl==2026.10.26")
PEERS: Final = {
    "dbos": "DBOS, SQLite, fsynced",
    "huey": "Huey, SQLite, fsynced",
    "luigi": "Luigi, files, not fsynced",
    "parsl": "Parsl threads, nothing stored",
}
ROUNDS: Final = {Effort.QUICK: 1, Effort.NORMAL: 3, Effort.LONG: 7}
PEER_S_MAX: Final = 300.0
MICRO: Final = 1e6


def install() -> Path:
    """Install the other engines if needed, and return their environment's interpreter."""
    python = ENVIRONMENT / "bin" / "python"
    if not (ENVIRONMENT / ".installed").exists():
        venv.create(ENVIRONMENT, with_pip=True, clear=True)
        subprocess.run([python, "-m", "pip", "install", "-q", *VERSIONS], check=True, stdout=sys.stderr)
        (ENVIRONMENT / ".installed").touch()
    return python


def time_other_engine_us(python: Path, name: str) -> tuple[float, float]:
    """Return the microseconds per task for the chain and the fan-out."""
    run = subprocess.run(
        [python, HERE / "peers" / f"peer_{name}.py"],
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        check=True,
        timeout=PEER_S_MAX,
    )
    result = json.loads(run.stdout.splitlines()[-1])
    return float(result["chain_us"]), float(result["fan_us"])


def time_coterie_us(strict: bool) -> tuple[float, float]:
    """Measure Coterie's engine, for comparison with the other engines' two workers."""
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as folder:
        stores = [Path(folder) / "chain.db", Path(folder) / "fan.db"] if strict else [None, None]
        chain_s = time_engine(build_chain(CHAIN), stores[0])
        fan_s = time_engine(build_fan_out(FAN), stores[1])
    return chain_s / CHAIN * MICRO, fan_s / (FAN + 1) * MICRO


def measure(effort: Effort) -> Iterator[Figure]:
    """In each round, run every other engine once, and Coterie with and without a store."""
    python = install()
    samples: dict[str, list[tuple[float, float]]] = {"strict": [], "nothing": [], **{name: [] for name in PEERS}}
    for _ in range(ROUNDS[effort]):
        samples["strict"].append(time_coterie_us(strict=True))
        for name in PEERS:
            samples[name].append(time_other_engine_us(python, name))
        samples["nothing"].append(time_coterie_us(strict=False))
    for place, what in enumerate(("chain of 100", "fan-out of 1,000")):
        medians = {name: statistics.median(pair[place] for pair in pairs) for name, pairs in samples.items()}
        yield Figure(what=f"{what}: Coterie, SQLite, fsynced", value=medians["strict"], unit="us/task")
        yield Figure(what=f"{what}: Coterie, nothing stored", value=medians["nothing"], unit="us/task")
        for name, label in PEERS.items():
            ours = medians["nothing" if name == "parsl" else "strict"]
            note = f"{medians[name] / ours:.1f} times ours"
            yield Figure(what=f"{what}: {label}", value=medians[name], unit="us/task", note=note)


if __name__ == "__main__":
    main(measure)
