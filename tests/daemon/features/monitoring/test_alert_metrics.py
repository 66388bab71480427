"""Tests for the metrics that alerts are based on."""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import pytest
import trio.testing

from coterie.cluster.requests import RegisterRequest, SubmitRequest
from coterie.features.monitoring.alert_metrics import AlertMetrics
from coterie_protocols.stimuli import DeadlineReached
from protocols.builders import EventBuilder, claim, done, run_of, spec, submit
from support.peer_harness import PeerHarness
from support.service_harness import ServiceHarness

HOURLY = "on: {schedule: [{cron: '0 * * * *'}]}\njobs: {a: {runs-on: gpu, steps: [{run: make}]}}\n"
HOUR_MS = 3_600_000


def collect_metrics(peer_harness: PeerHarness, directory: Path, wall_ms: int) -> Mapping[str, float]:
    families = AlertMetrics(peer_harness.replica, directory, lambda: wall_ms).collect()
    return {sample.name.removeprefix("coterie_"): sample.value for family in families for sample in family.samples}


def test_queue_time_starts_when_the_needed_jobs_finish(tmp_path: Path) -> None:
    history = EventBuilder()
    history.join(2, slots=2)
    run = run_of(history.write(1, submit(spec("build"), spec("test", "build"))))
    submitted_ms = history.events[-1].header.time_ms
    metrics = collect_metrics(PeerHarness(history, slots=2), tmp_path, submitted_ms + 5_000)
    assert (metrics["jobs_queued"], metrics["jobs_queued_oldest_seconds"]) == (1, 5.0)
    claimed = history.write(2, claim(run, "build"))
    assert collect_metrics(PeerHarness(history, slots=2), tmp_path, submitted_ms + 5_000)["jobs_queued"] == 0
    history.write(2, replace(done(run, claimed, task="build"), ended_ms=submitted_ms + 60_000))
    metrics = collect_metrics(PeerHarness(history, slots=2), tmp_path, submitted_ms + 67_000)
    assert (metrics["jobs_queued"], metrics["jobs_queued_oldest_seconds"]) == (1, 7.0)


def test_slot_and_disk_metrics_describe_the_local_machine(tmp_path: Path) -> None:
    metrics = collect_metrics(PeerHarness(slots=3), tmp_path, 0)
    assert (metrics["slots"], metrics["slots_free"], metrics["members_missing"]) == (3, 3, 0)
    assert 0 < metrics["disk_free_bytes"] < metrics["disk_size_bytes"]


@pytest.mark.usefixtures("autojump_clock")
async def test_a_schedule_counts_how_often_it_was_due_without_success(tmp_path: Path) -> None:
    harness = ServiceHarness(tmp_path)
    peer_harness = harness.peer_harness
    registry = harness.registry
    async with peer_harness.start():
        await registry.register(RegisterRequest(SubmitRequest("hourly.yml", HOURLY, "")))
        registered_ms = peer_harness.wall_ms
        assert collect_metrics(peer_harness, tmp_path, registered_ms)["schedule_due_since_success"] == 0
        peer_harness.wall_ms += 3 * HOUR_MS
        await peer_harness.peer.deliver(DeadlineReached())
        await trio.testing.wait_all_tasks_blocked()
        metrics = collect_metrics(peer_harness, tmp_path, peer_harness.wall_ms)
        assert metrics["schedule_due_since_success"] == 3
        assert metrics["schedule_last_success_timestamp_seconds"] == registered_ms / 1000
