"""Tests that the log of every finished attempt outlives its machine."""

from dataclasses import replace

from coterie.cluster.retention.gc_roots import iter_run_blobs
from coterie.cluster.runs.logs import RunLogs
from coterie_protocols.formats.unixfs import compute_file_cid
from protocols.builders import EventBuilder, claim, done, run_of, submit
from support.service_harness import ServiceHarness


async def test_a_retried_attempts_log_is_retained_and_read_from_any_copy(tmp_path) -> None:
    events = EventBuilder()
    events.join(2)
    run_id = run_of(events.write(1, submit(retries=1)))
    log = compute_file_cid(b"first attempt")
    events.write(2, replace(done(run_id, events.write(2, claim(run_id)), "failure"), log=log))
    harness = ServiceHarness(tmp_path, events, slots=0)
    harness.blobs.put(b"first attempt")
    service = harness.service
    run = service.peer.node.runs.get(run_id)
    assert log in iter_run_blobs(run, service.peer.node)
    logs = RunLogs(service.peer.node, harness.logs, harness.blobs, service.blob_fetcher, service.network)
    async with logs.read(run, "t", 1, 0, follow=False) as chunks:
        assert [chunk async for chunk in chunks] == [b"first attempt"]
