"""Helpers for tests of a single peer."""

from collections.abc import Iterator
from dataclasses import replace

import trio.testing

from coterie_protocols.clock.event import Event, decode_event_untrusted
from coterie_protocols.clock.ops import RunId, Submit
from protocols.builders import EventBuilder, spec, submit
from support.peer_harness import PeerHarness


def make_submit_op(harness: PeerHarness, *tasks: str, retries: int = 0) -> Submit:
    """Return a `Submit` op whose plan blob is stored locally."""
    specs = [spec(task) for task in tasks or ("t",)]
    return replace(submit(*specs, retries=retries), plan=harness.store_blob())


def iter_stored_ops(harness: PeerHarness) -> Iterator[object]:
    for data in harness.store.replay():
        yield from decode_stored_event(data).ops


def decode_stored_event(data: bytes) -> Event:
    return decode_event_untrusted(data)


async def wait_for_task_status(harness: PeerHarness, run: RunId, task: str = "t") -> str:
    """Wait until the task finishes, and return its status."""
    with harness.peer.node.changes.watch() as changes:
        while (status := get_task_status(harness, run, task)) is None:
            await anext(changes)
        return status


def get_task_status(harness: PeerHarness, run: RunId, task: str = "t") -> str | None:
    """Return the status of a task, or None if it has not finished."""
    run_state = harness.replica.state.run(run)
    assert run_state is not None
    return run_state.get_view(task, harness.replica.state.authority).status


async def wait_until_idle() -> None:
    """Wait until all trio tasks are blocked."""
    await trio.testing.wait_all_tasks_blocked()


def make_two_member_history() -> EventBuilder:
    """Return the history of a coterie with two members that both submit and run tasks."""
    author = EventBuilder()
    author.join(2)
    return author
