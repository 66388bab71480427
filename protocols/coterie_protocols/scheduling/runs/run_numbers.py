"""Numeric identifiers of runs: `github.run_id` and `github.run_number`.

Both are fixed when a run is submitted, so all members see the same values.
"""

import hashlib
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from coterie_protocols.names import RunId

if TYPE_CHECKING:  # standalone runs need only the number
    from coterie_protocols.scheduling.runs.run import Run

_ID_LIMIT: Final = 10**15
"""Expressions format larger numbers with an exponent."""
_HASH_BYTES: Final = 16


def to_numeric_id(run: str) -> int:
    """Return the `github.run_id` of a run. The ids of standalone runs are already numeric."""
    if run.isascii() and run.isdecimal():
        return int(run)
    return int.from_bytes(hashlib.sha256(run.encode()).digest()[:_HASH_BYTES]) % _ID_LIMIT


def get_first_run(run: "Run") -> RunId:
    """Return the run from which `github.run_id` is derived. Reruns under older rules have their own."""
    rerun = run.origin.rerun if run.origin is not None else None
    return (rerun and rerun.first) or run.id


def find_runs(name: str, runs: "Iterable[Run]") -> "list[Run]":
    """Return the runs whose ids start with `name` or, if there are none, the newest attempt with that numeric id."""
    runs = tuple(runs)
    matches = [run for run in runs if run.id.startswith(name)] if name else []
    return matches or list_attempts(name, runs)[-1:]


def list_attempts(name: str, runs: "Iterable[Run]") -> "list[Run]":
    """Return the runs that claim this numeric id, newest last. Any submitter can add one."""
    if not (name.isascii() and name.isdecimal()) or len(name) > len(str(_ID_LIMIT)):
        return []
    attempts = [run for run in runs if to_numeric_id(get_first_run(run)) == int(name)]
    return sorted(attempts, key=_get_attempt_order)


def _get_attempt_order(run: "Run") -> tuple[int, RunId]:
    rerun = run.origin.rerun if run.origin is not None else None
    return 1 if rerun is None else rerun.attempt, run.id


def compute_next_number(repository: str, file: str, runs: "Iterable[Run]", pruned: int = 0) -> int:
    """Return the number of a workflow's next run, which is one more than the count of its runs so far.

    The count includes pruned runs but not reruns. `runs` are the runs known at submission time. Partitioned members may
    assign the same number twice.
    """
    origins = (run.origin for run in runs if run.origin is not None)
    return 1 + pruned + sum(origin.file == (repository, file) and origin.rerun is None for origin in origins)
