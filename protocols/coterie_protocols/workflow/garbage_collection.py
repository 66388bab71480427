"""Pause the garbage collector while many objects are being allocated."""

import gc
from collections.abc import Generator
from contextlib import contextmanager


@contextmanager
def pause_gc() -> Generator[None]:
    """Pause the cyclic garbage collector, which would otherwise repeatedly scan objects that are still in use.

    This saves a third of the time needed to parse and plan 100,000 steps. If several threads pause the collector at the
    same time, the first to finish can re-enable it for all of them.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()
