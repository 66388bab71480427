"""Tests for jobs that are still in their grace period after their run has ended."""

from dataclasses import replace
from pathlib import Path

import pytest
import trio.testing

from coterie.cluster.overview.overview import OverviewService
from coterie_protocols.clock.ops import RunFacts
from coterie_protocols.stimuli import GossipReceived, TaskResult
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import VERSION, Announcement
from daemon.cluster.test_members import make_membership
from protocols.builders import EventBuilder, cancel, claim, done, run_of, spec, submit
from support.service_harness import OTHER, REQUEST, ServiceHarness


async def test_a_drain_waits_for_a_cancelled_job(tmp_path: Path, autojump_clock: trio.testing.MockClock) -> None:
    harness = ServiceHarness(tmp_path)
    runner, membership = harness.peer_harness.runner, make_membership(harness, tmp_path)
    runner.cleans_up = True
    async with harness.peer_harness.start():
        run = (await harness.service.submit(REQUEST)).run
        await runner.wait_until_started(1)
        await harness.service.cancel(run, "enough")
        assert [task.task for task in membership.get_drain_status("").running] == ["build"]
        runner.finish("build", TaskResult("cancelled"))
        await trio.sleep(1)
        assert not membership.get_drain_status("").running


@pytest.mark.parametrize("state", ["stopping", "ended", "restarted", "offline"])
async def test_a_cancelled_job_of_another_member_counts_until_it_ends(tmp_path: Path, state: str) -> None:
    events = EventBuilder()
    events.join(2)
    op = replace(submit(replace(spec("t"), environment="live")), facts=RunFacts("a/b", "refs/heads/main"))
    run = run_of(events.write(1, op))
    claimed = events.write(2, claim(run))
    events.write(1, cancel(run))
    if state == "ended":
        events.write(2, done(run, claimed, "cancelled"))
    harness = ServiceHarness(tmp_path, events, slots=0)
    peer, claims = harness.service.peer, () if state == "restarted" else (claimed.cid,)
    announcement = Announcement(1, 1, "b", (), 1, state == "offline", claims, (), (), bytes(32), (), version=VERSION)
    peer.replica.handle(GossipReceived(OTHER, encode_message(announcement)), peer.node.now())

    overview, count = OverviewService(harness.service), int(state == "stopping")
    assert len(make_membership(harness, tmp_path).get_drain_status(OTHER).running) == count
    rows = (await overview.get_snapshot()).running
    assert [(row.peer, row.step) for row in rows] == [(OTHER, "enough; it is being stopped")] * count
    environments = (await overview.list_deployments("a/b")).environments
    is_interrupted = any(item.is_interrupted for environment in environments for item in environment.history)
    assert is_interrupted == (state in ("restarted", "offline"))
