"""Duties: one holder at a time."""

import trio
from trio.testing import MockClock

from coterie.cluster.singleton_tasks import ClusterSingletonTasks
from support.peer_harness import PeerHarness


async def test_a_duty_that_ends_at_once_again_and_again_does_not_fill_the_clock(autojump_clock: MockClock) -> None:
    home, held = PeerHarness(), 0
    async with home.start():
        duties, before = ClusterSingletonTasks(home.peer, home.blobs), len(home.read_stored_events())
        with trio.move_on_after(100):
            while True:
                async with duties.hold("poll") as duty:
                    held += 1
                assert duty.lost == ""
    assert 9 <= held <= 11
    assert len(home.read_stored_events()) - before <= 3 * (held + 1)


async def test_who_holds_a_duty_is_told_when_the_daemon_stops(autojump_clock: MockClock) -> None:
    home = PeerHarness()
    async with home.start() as nursery:
        duties = ClusterSingletonTasks(home.peer, home.blobs)
        async with duties.hold("poll") as duty:
            assert home.peer.workers.list_singletons() == ("poll",)
            nursery.start_soon(home.peer.stop, False)
            await trio.sleep_forever()
        assert duty.lost


async def test_a_machine_that_drains_hands_its_duties_on(autojump_clock: MockClock) -> None:
    home = PeerHarness()
    async with home.start():
        duties = ClusterSingletonTasks(home.peer, home.blobs)
        async with duties.hold("poll") as duty:
            await home.peer.drain(home.peer.replica.me, on=True, keep=False)
            await trio.sleep_forever()
        assert duty.lost == "this machine takes nothing new"
        with trio.move_on_after(100) as patience:
            async with duties.hold("poll"):
                pass
        assert patience.cancelled_caught
        await home.peer.drain(home.peer.replica.me, on=False, keep=False)
        async with duties.hold("poll") as duty:
            pass
        assert duty.lost == ""
