"""Tests that metrics are exported under their documented names and are isolated per daemon."""

from dataclasses import replace

import pytest
from prometheus_client.parser import text_string_to_metric_families

from coterie.node.network.metrics import ReachabilityMetrics
from coterie.node.network.own_addresses import OwnAddress
from coterie.node.network.report import LiveCounters, MappingReport
from coterie.node.peer.metrics import Metrics
from coterie_protocols.effects import StartTask
from protocols.builders import EventBuilder, claim, done, key, run_of, spec, submit
from support.fake_daemon import FakeNetworkReporter
from support.peer_harness import PeerHarness


def _read_samples(metrics: Metrics) -> dict[str, float]:
    samples: dict[str, float] = {}
    for family in text_string_to_metric_families(metrics.render().decode()):
        for sample in family.samples:
            labels = ",".join(f"{key}={value}" for key, value in sorted(sample.labels.items()))
            samples[f"{sample.name}{{{labels}}}" if labels else sample.name] = sample.value
    return samples


def test_metrics_use_their_documented_names() -> None:
    metrics = Metrics("1.2.3", "12D3Koo")
    metrics.count_appended_events(3)
    metrics.count_received_events()
    metrics.set_clock_stats(events=4, pending=1, heads=2)
    metrics.set_peer_counts(members=3, connected=2)
    metrics.record_claim()
    metrics.record_task_start()
    metrics.record_task_start()
    metrics.record_task_end("failure")
    metrics.set_run_counts({"running": 1, "success": 5})
    metrics.set_worker_counts(4, {"queued": 2})
    metrics.set_inbox_depth(12)
    samples = _read_samples(metrics)
    expected = {
        "coterie_build_info{peer=12D3Koo,version=1.2.3}": 1,
        "coterie_events_appended_total": 3,
        "coterie_events_received_total": 1,
        "coterie_events": 4,
        "coterie_events_pending": 1,
        "coterie_heads": 2,
        "coterie_members": 3,
        "coterie_members_connected": 2,
        "coterie_tasks_claimed_total": 1,
        "coterie_tasks_started_total": 2,
        "coterie_tasks_ended_total{status=failure}": 1,
        "coterie_tasks_running": 1,
        "coterie_runs{status=running}": 1,
        "coterie_runs{status=success}": 5,
        "coterie_workers": 4,
        "coterie_worker_tasks{status=queued}": 2,
        "coterie_inbox_depth": 12,
    }
    assert {name: samples.get(name) for name in expected} == expected


def test_exports_network_counters() -> None:
    metrics = Metrics()
    counters = LiveCounters(frames_in=7, frame_bytes_out=900, gossip_out=11, fetch_bytes_in=5, dials=3, dial_failures=1)
    counters.dropped["queue full"] = 13
    counters.bootstrap_attempts.update({("custom", "success"): 2, ("dht", "failure"): 4})
    metrics.set_network_counters(counters.snapshot(connections=2, peers=2, remembered=2))
    expected = {
        "coterie_frames_total{direction=in}": 7,
        "coterie_frame_bytes_total{direction=out}": 900,
        "coterie_gossip_messages_total{direction=out}": 11,
        "coterie_fetch_bytes_total{direction=in}": 5,
        "coterie_dials_total{result=failed}": 1,
        "coterie_dropped_total{reason=queue full}": 13,
        "coterie_bootstrap_attempts_total{method=custom,result=success}": 2,
        "coterie_bootstrap_attempts_total{method=dht,result=failure}": 4,
    }
    samples = _read_samples(metrics)
    assert {name: samples.get(name) for name in expected} == expected


def test_failed_commit_is_timed() -> None:
    metrics = Metrics()
    with metrics.time_save():
        pass
    with pytest.raises(OSError, match="disk full"), metrics.time_save():
        raise OSError("disk full")
    assert _read_samples(metrics)["coterie_save_seconds_count"] == 2


def test_daemons_in_one_process_have_separate_metrics() -> None:
    one, other = Metrics(), Metrics()
    one.record_claim()
    assert _read_samples(other)["coterie_tasks_claimed_total"] == 0


def test_exports_process_metrics() -> None:
    assert _read_samples(Metrics())["process_resident_memory_bytes"] > 0


def test_exports_reachability() -> None:
    metrics, network = Metrics(), FakeNetworkReporter()
    metrics.register(ReachabilityMetrics(network.report))
    mapping = MappingReport("192.168.7.1", "UPnP", "9.9.9.9:7411", 60.0, "")
    network.current_report = replace(
        network.current_report, mapping=mapping, addresses=(OwnAddress("/ip4/9.9.9.9/tcp/7411", "mapped"),)
    )
    samples = _read_samples(metrics)
    assert {name: value for name, value in samples.items() if name.startswith("coterie_reach") and value} == {
        "coterie_reach{reach=likely}": 1
    }
    assert (samples["coterie_port_forwarded"], samples["coterie_relays"]) == (1, 0)
    network.current_report = replace(
        network.current_report, mapping=None, addresses=(OwnAddress("/ip4/192.168.7.2/tcp/7411", "listened"),)
    )
    samples = _read_samples(metrics)
    assert (samples["coterie_reach{reach=nearby}"], samples["coterie_port_forwarded"]) == (1, 0)


def test_job_wait_time_and_duration_are_labeled_by_workflow() -> None:
    author = EventBuilder()
    run = run_of(author.write(1, submit(spec("build"), spec("test", "build"))))
    submitted = author.events[-1].header.time_ms
    claimed = author.write(1, claim(run, "build"))
    author.write(1, replace(done(run, claimed, task="build"), ended_ms=submitted + 60_000))
    runs = PeerHarness(author).replica.runs
    metrics = Metrics()
    job = StartTask(
        run, "test", "test", 1, claimed.cid, "job", "ci.yml", "push", key(1).peer_id, claimed.cid, None, {}, {}
    )
    metrics.jobs.record_start(job, runs, submitted + 67_000)
    metrics.jobs.record_start(replace(job, attempt=2), runs, submitted + 900_000)
    metrics.jobs.record_start(replace(job, worker=1), runs, submitted + 900_000)
    metrics.jobs.record_end(job, "success", 12.0)
    metrics.jobs.record_end(job, "cancelled", 900.0)
    for number in range(100):
        metrics.jobs.record_end(replace(job, workflow=f"{number}.yml"), "failure", 1.0)
    samples = _read_samples(metrics)
    assert samples["coterie_job_wait_seconds_sum{workflow=ci.yml}"] == 7
    assert samples["coterie_job_wait_seconds_count{workflow=ci.yml}"] == 1
    assert samples["coterie_job_seconds_sum{workflow=ci.yml}"] == 12
    assert samples["coterie_job_seconds_count{workflow=other}"] == 51
