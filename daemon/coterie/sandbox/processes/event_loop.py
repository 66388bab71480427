"""Waiting primitives that work under both trio and asyncio.

Under trio they bypass anyio, because loading anyio's backend takes longer than the steps of a short run.
"""

import sys
from typing import TYPE_CHECKING

import anyio

if TYPE_CHECKING:
    import trio


def create_event() -> "trio.Event | anyio.Event":
    """Return an event for the running event loop."""
    if _is_trio_running():
        import trio

        return trio.Event()
    return anyio.Event()


def move_on_after(seconds: float, *, shield: bool = False) -> "trio.CancelScope | anyio.CancelScope":
    """Return a cancel scope with a timeout."""
    if _is_trio_running():
        import trio

        return trio.CancelScope(shield=shield, deadline=trio.current_time() + seconds)
    return anyio.CancelScope(shield=shield, deadline=anyio.current_time() + seconds)


async def wait_readable(descriptor: int) -> None:
    """Wait until a file descriptor is readable."""
    if _is_trio_running():
        import trio

        await trio.lowlevel.wait_readable(descriptor)
    else:
        await anyio.wait_readable(descriptor)


def _is_trio_running() -> bool:
    return "trio" in sys.modules and bool(sys.modules["trio"].lowlevel.in_trio_run())
