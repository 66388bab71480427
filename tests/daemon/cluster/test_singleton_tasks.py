"""Tests for singleton tasks, which have one holder at a time."""

import trio
from trio.testing import MockClock

from coterie.cluster.singleton_tasks import ClusterSingletonTasks
from support.peer_harness import PeerHarness


async def test_a_task_that_keeps_exiting_does_not_flood_the_event_log(autojump_clock: MockClock) -> None:
    harness, acquisitions = PeerHarness(), 0
    async with harness.start():
        singletons, before = ClusterSingletonTasks(harness.peer, harness.blobs), len(harness.read_stored_events())
        with trio.move_on_after(100):
            while True:
                async with singletons.hold("poll") as lease:
                    acquisitions += 1
                assert lease.lost == ""
    assert 9 <= acquisitions <= 11
    assert len(harness.read_stored_events()) - before <= 4 * (acquisitions + 1)  # submit, claim, done and seal


async def test_the_holder_is_notified_when_the_daemon_stops(autojump_clock: MockClock) -> None:
    harness = PeerHarness()
    async with harness.start() as nursery:
        singletons = ClusterSingletonTasks(harness.peer, harness.blobs)
        async with singletons.hold("poll") as lease:
            assert harness.peer.workers.list_singletons() == ("poll",)
            nursery.start_soon(harness.peer.stop, False)
            await trio.sleep_forever()
        assert lease.lost


async def test_a_draining_machine_keeps_a_singleton_task_that_no_other_can_take(autojump_clock: MockClock) -> None:
    harness = PeerHarness()
    async with harness.start():
        async with ClusterSingletonTasks(harness.peer, harness.blobs).hold("poll") as lease:
            await harness.peer.drain(harness.peer.replica.me, on=True, keep=False)
            await trio.sleep(100)
        assert lease.lost == ""
