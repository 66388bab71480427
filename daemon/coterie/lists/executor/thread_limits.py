"""Keeps the libraries of concurrent items from each starting a thread for every CPU."""

import os
from collections.abc import MutableMapping
from typing import Final

_OPENMP_THREADS: Final = "OMP_NUM_THREADS"
_OTHER_THREADS: Final = (
    *("OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "BLIS_NUM_THREADS", "NUMEXPR_NUM_THREADS", "NUMBA_NUM_THREADS"),
    *("RAYON_NUM_THREADS", "POLARS_MAX_THREADS"),
)


def limit_threads(items_at_once: int, env: MutableMapping[str, str] = os.environ) -> None:
    """Most libraries prefer their own variable, so a default for that must not override the user's OpenMP setting."""
    if _OPENMP_THREADS not in env:
        share = max(1, len(os.sched_getaffinity(0)) // items_at_once)
        for name in (_OPENMP_THREADS, *_OTHER_THREADS):
            env.setdefault(name, str(share))
