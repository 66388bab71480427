"""Fuzz every decoder: `python tests/fuzz/run.py --seconds 60 [--seed N] [--engine | --workflow | --items]`.

With atheris installed, fuzzing is coverage-guided. Otherwise the test vectors are mutated at random. At the first
exception other than BadMessage (or UserError, for the engine), prints the input in hex and exits with status 1.
"""

import argparse
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from random import Random
from typing import Any

sys.path.insert(0, str(Path(__file__).parents[1]))

INPUT_BYTES_MAX = 4096
HEADS = (b"\x00", b"\xff", b"\x1b", b"\xf6", b"\xd8\x2a", b"\x80", b"\xa0", b"\x9f")


def main() -> int:
    """Run the fuzzer that the command line selects."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--plain", action="store_true", help="do not use atheris")
    parser.add_argument("--engine", action="store_true", help="fuzz engine files and documents")
    parser.add_argument("--workflow", action="store_true", help="fuzz workflow files, actions, expressions and plans")
    parser.add_argument("--items", action="store_true", help="fuzz the records, journals and messages of lists")
    arguments = parser.parse_args()
    if arguments.items:
        from fuzz import item_targets

        return run_plain(arguments.seconds, Random(arguments.seed), item_targets.corpus(), item_targets.try_all)
    if arguments.workflow:
        from fuzz import workflow_targets

        return run_plain(arguments.seconds, Random(arguments.seed), workflow_targets.corpus(), workflow_targets.try_all)
    if arguments.engine:
        from fuzz import engine_targets

        return run_plain(arguments.seconds, Random(arguments.seed), engine_targets.corpus(), engine_targets.try_all)
    if arguments.plain or find_spec("atheris") is None:
        from fuzz import targets

        return run_plain(arguments.seconds, Random(arguments.seed), targets.corpus(), targets.try_all)
    return run_guided(arguments.seconds, arguments.seed)


def run_guided(seconds: int, seed: int) -> int:
    """Run libFuzzer, which exits the process when it finishes."""
    atheris: Any = import_module("atheris")
    with atheris.instrument_imports(include=["coterie_protocols"]):
        from fuzz.targets import corpus, try_all
    with tempfile.TemporaryDirectory() as directory:
        for index, data in enumerate(corpus()):
            (Path(directory) / str(index)).write_bytes(data)
        options = [f"-max_total_time={seconds}", f"-max_len={INPUT_BYTES_MAX}", f"-seed={seed + 1}"]
        atheris.Setup([sys.argv[0], *options, directory], try_all)
        atheris.Fuzz()
    return 0


def run_plain(seconds: int, rng: Random, seeds: list[bytes], try_all: Callable[[bytes], None]) -> int:
    """Run random mutations of the seeds for `seconds` and return the exit status."""
    deadline, count = time.monotonic() + seconds, 0
    while time.monotonic() < deadline:
        data = mutate(seeds, rng)
        try:
            try_all(data)
        except Exception:  # noqa: BLE001 - any exception is a finding
            traceback.print_exc()
            print(data.hex())
            return 1
        count += 1
    print(f"{count} inputs, no unexpected exceptions")
    return 0


def mutate(seeds: list[bytes], rng: Random) -> bytes:
    """Return a random seed with one to five mutations."""
    data = bytearray(rng.choice(seeds))
    for _ in range(rng.randrange(1, 6)):
        offset = rng.randrange(len(data) + 1)
        match rng.randrange(5):
            case 0 if data:
                data[offset % len(data)] ^= 1 << rng.randrange(8)
            case 1:
                del data[offset : offset + rng.randrange(1, 16)]
            case 2:
                data[offset:offset] = rng.randbytes(rng.randrange(1, 9))
            case 3:
                other = rng.choice(seeds)
                start = rng.randrange(len(other))
                data[offset : offset + rng.randrange(1, 64)] = other[start : start + rng.randrange(1, 64)]
            case _:
                data[offset : offset + 1] = rng.choice(HEADS)
    return bytes(data[:INPUT_BYTES_MAX])


if __name__ == "__main__":
    sys.exit(main())
