"""The metrics that alerts are made of, by what happened in the coterie."""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import pytest
import trio.testing

from coterie.cluster.requests import RegisterRequest, SubmitRequest
from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.monitoring.alert_metrics import AlertMetrics
from coterie_protocols.stimuli import DeadlineReached
from protocols.building import Pen, claim, done, run_of, spec, submit
from support.peer_harness import PeerHarness
from support.service_harness import ServiceHarness

HOURLY = "on: {schedule: [{cron: '0 * * * *'}]}\njobs: {a: {runs-on: gpu, steps: [{run: make}]}}\n"
HOUR_MS = 3_600_000


def told(home: PeerHarness, folder: Path, wall_ms: int) -> Mapping[str, float]:
    families = AlertMetrics(home.replica, folder, lambda: wall_ms).collect()
    return {sample.name.removeprefix("coterie_"): sample.value for family in families for sample in family.samples}


def test_a_job_waits_from_the_end_of_what_it_needs(tmp_path: Path) -> None:
    pen = Pen()
    pen.join(2, slots=2)
    run = run_of(pen.write(1, submit(spec("build"), spec("test", "build"))))
    began = pen.events[-1].header.time_ms
    seen = told(PeerHarness(pen, slots=2), tmp_path, began + 5_000)
    assert (seen["jobs_queued"], seen["jobs_queued_oldest_seconds"]) == (1, 5.0)
    claimed = pen.write(2, claim(run, "build"))
    assert told(PeerHarness(pen, slots=2), tmp_path, began + 5_000)["jobs_queued"] == 0
    pen.write(2, replace(done(run, claimed, task="build"), ended_ms=began + 60_000))
    seen = told(PeerHarness(pen, slots=2), tmp_path, began + 67_000)
    assert (seen["jobs_queued"], seen["jobs_queued_oldest_seconds"]) == (1, 7.0)


def test_slots_and_disk_are_those_of_this_machine(tmp_path: Path) -> None:
    seen = told(PeerHarness(slots=3), tmp_path, 0)
    assert (seen["slots"], seen["slots_free"], seen["members_missing"]) == (3, 3, 0)
    assert 0 < seen["disk_free_bytes"] < seen["disk_size_bytes"]


@pytest.mark.usefixtures("autojump_clock")
async def test_a_schedule_counts_how_often_it_was_due_without_success(tmp_path: Path) -> None:
    house = ServiceHarness(tmp_path)
    home = house.peer_harness
    registered = WorkflowRegistry(home.peer, house.blobs, home.blob_fetcher, home.key, house.submitter)
    async with home.start():
        await registered.register(RegisterRequest(SubmitRequest("hourly.yml", HOURLY, "")))
        at = home.wall_ms
        assert told(home, tmp_path, at)["schedule_due_since_success"] == 0
        home.wall_ms += 3 * HOUR_MS
        await home.peer.deliver(DeadlineReached())
        await trio.testing.wait_all_tasks_blocked()
        seen = told(home, tmp_path, home.wall_ms)
        assert seen["schedule_due_since_success"] == 3
        assert seen["schedule_last_success_timestamp_seconds"] == at / 1000
