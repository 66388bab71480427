"""A protected job whose `if` is false is skipped without a quorum, and looks like any other skipped job."""

from pathlib import Path

import pytest

from coterie.cluster.requests import SubmitRequest
from coterie.cluster.secrets.views import EnvironmentView
from coterie_protocols.scheduling.finality.quorum import Quorum
from coterie_protocols.sync.messages import VERSION
from coterie_protocols.workflow.run_metadata import RunMetadata
from support.service_harness import ServiceHarness

JOB = "runs-on: ubuntu-latest, steps: [{run: 'true'}]"
MATRIX = "environment: '${{ matrix.to }}', strategy: {matrix: {to: [live, test]}}"


def build_request(keys: str, ref: str, care: str = "normal") -> SubmitRequest:
    text = f"on: push\njobs:\n  ship: {{if: github.ref_name == 'main', {JOB}, {keys}}}\n"
    return SubmitRequest("ci.yml", text, "push", git=RunMetadata(origin="a/b", ref=f"refs/heads/{ref}"), care=care)


@pytest.mark.parametrize(
    ("keys", "care", "ids"),
    [
        ("environment: live", "normal", ["ship"]),
        ("", "at-most-once", ["ship"]),
        (MATRIX, "normal", ["ship (live)", "ship (test)"]),
    ],
)
async def test_a_false_condition_needs_no_quorum(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, keys: str, care: str, ids: list[str]
) -> None:
    node = ServiceHarness(tmp_path, runs_steps=True, version=VERSION)
    async with node.peer_harness.start():
        node.service.environments.set(EnvironmentView("live", "", (), (), (), protected=True))
        monkeypatch.setattr(Quorum, "has_quorum", lambda *_: False)
        waiting = (await node.service.submit(build_request(keys, "main", care))).run
        skipped = (await node.service.submit(build_request(keys, "topic", care))).run
        await node.wait_for_status(skipped, "success")

        jobs = node.service.run(skipped).jobs
        assert [(job.id, job.status, job.attempt) for job in jobs] == [(id, "skipped", 1) for id in ids]
        assert [attempt.status for attempt in jobs[0].attempts] == ["skipped"]
        assert jobs[0].is_protected
        assert "github.ref_name" in jobs[0].reason
        async with node.service.open_log(skipped, ids[0], None, 0, follow=False) as chunks:
            assert f"Skipped: {jobs[0].reason}" in b"".join([chunk async for chunk in chunks]).decode()
        job = node.service.run(waiting).jobs[0]
        assert (job.id, job.is_protected, job.attempts) == (ids[0], True, ())


async def test_a_true_condition_runs_in_the_first_attempt(tmp_path: Path) -> None:
    node = ServiceHarness(tmp_path, runs_steps=True, version=VERSION)
    async with node.peer_harness.start():
        run = (await node.service.submit(build_request("", "main", "at-most-once"))).run
        await node.wait_for_status(run, "success")
        [job] = node.service.run(run).jobs
        assert (job.id, job.status, job.attempt, job.is_protected) == ("ship", "success", 1, True)
