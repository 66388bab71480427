"""Helpers for tests of a single peer."""

from collections.abc import Iterator
from dataclasses import replace

import trio.testing

from coterie_protocols.clock.event import Event, decode_event_untrusted
from coterie_protocols.clock.ops import RunId, Submit
from protocols.building import Pen, spec, submit
from support.shell_doubles import Home


def wish(harness: Home, *tasks: str, retries: int = 0) -> Submit:
    """Return a `Submit` op whose plan blob is stored locally."""
    specs = [spec(task) for task in tasks or ("t",)]
    return replace(submit(*specs, retries=retries), plan=harness.blob())


def ops_of(harness: Home) -> Iterator[object]:
    for data in harness.store.replay():
        yield from decoded(data).ops


def decoded(data: bytes) -> Event:
    return decode_event_untrusted(data)


async def ended(harness: Home, run: RunId, task: str = "t") -> str:
    """Wait until the task finishes, and return its status."""
    with harness.peer.changes.watch() as changes:
        while (status := status_of(harness, run, task)) is None:
            await anext(changes)
        return status


def status_of(harness: Home, run: RunId, task: str = "t") -> str | None:
    """Return the status of a task, or None if it has not finished."""
    run_state = harness.replica.state.run(run)
    assert run_state is not None
    return run_state.view(task, harness.replica.state.authority).status


async def idle() -> None:
    """Wait until all trio tasks are blocked."""
    await trio.testing.wait_all_tasks_blocked()


def two_peers() -> Pen:
    """Return the history of a coterie with two members that both submit and run tasks."""
    author = Pen()
    author.join(2)
    return author
