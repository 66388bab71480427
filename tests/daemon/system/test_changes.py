"""Tests that change watchers may coalesce notifications but never miss the last change."""

import trio
from trio.testing import wait_all_tasks_blocked

from coterie.system.changes import ChangeNotifier


async def test_watcher_receives_only_later_notifications() -> None:
    changes = ChangeNotifier()
    changes.notify("before")
    with changes.watch() as one, changes.watch() as other:
        changes.notify("run")
        assert await anext(one) == "run"
        changes.notify(None)
        assert await anext(one) is None
        assert [await anext(other), await anext(other)] == ["run", None]


async def test_slow_watcher_receives_coalesced_notifications() -> None:
    changes, version = ChangeNotifier(), 0
    with changes.watch() as watcher:
        for _ in range(1000):
            version += 1
            changes.notify("a")
            changes.notify("b")
        assert [await anext(watcher), await anext(watcher)] == ["a", "b"]
        with trio.move_on_after(0.01) as waiting:
            await anext(watcher)
        assert waiting.cancelled_caught, "repeated notifications are coalesced"


async def test_notification_during_processing_is_not_lost() -> None:
    """The watcher reads the state when notified, so any later change must notify it again."""
    changes, state, seen = ChangeNotifier(), 0, list[int]()

    async def watch() -> None:
        with changes.watch() as watcher:
            async for _ in watcher:
                seen.append(state)
                if state == 50:
                    return
                await trio.lowlevel.checkpoint()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        await wait_all_tasks_blocked()
        for _ in range(50):
            state += 1
            changes.notify("run")
            await trio.lowlevel.checkpoint()
    assert seen[-1] == 50


async def test_a_cancelled_wait_loses_nothing() -> None:
    changes = ChangeNotifier()
    with changes.watch() as watcher:
        with trio.move_on_after(0):
            await anext(watcher)
        changes.notify("run")
        assert await anext(watcher) == "run"


async def test_closed_watcher_is_unregistered() -> None:
    changes = ChangeNotifier()
    for _ in range(3):
        with changes.watch() as watcher:
            changes.notify("run")
            assert await anext(watcher) == "run"
    assert not changes.watchers
