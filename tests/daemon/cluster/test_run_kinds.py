"""A run has the kind that its submitter states. Without one, it has the kind that its generated names reveal."""

import json
from dataclasses import replace

import pytest

from coterie.cluster.requests import RerunRequest, SubmitRequest
from coterie.engine.distributed.document import plan_distribution
from coterie.engine.model import StepSpec
from coterie_protocols.names import DISPATCHER_LABEL
from coterie_protocols.workflow.run_metadata import RunMetadata
from daemon.cluster.test_reruns import run_to_completion
from daemon.cluster.test_trigger_registry import FIVE_MINUTES_MS, advance_time, list_runs, make_register_request
from daemon.engine.test_distributed import flow, value
from support.service_harness import REQUEST, ServiceHarness

MAP = StepSpec("m", "map", config={"items": [1], "step": {"type": "shell", "config": {"run": "true"}}})


@pytest.fixture
def harness(tmp_path) -> ServiceHarness:
    return ServiceHarness(tmp_path, slots=3)


async def submit(harness: ServiceHarness, request: SubmitRequest):
    async with harness.peer_harness.start():
        return await harness.service.submit(request)


def write_workflow(labels_by_job: dict[str, str]) -> str:
    jobs = {job: {"runs-on": label, "steps": [{"run": "true"}]} for job, label in labels_by_job.items()}
    return json.dumps({"on": "workflow_dispatch", "jobs": jobs})


async def test_a_rerun_inherits_the_stated_kind(harness, autojump_clock) -> None:
    async with harness.peer_harness.start():
        first = await run_to_completion(harness, replace(REQUEST, git=RunMetadata(kind="command")))
        second = await harness.service.rerun(first.run, RerunRequest(failed=True))
    assert first.kind == "command"
    assert second.kind == "command"
    assert second.is_command


async def test_a_scheduled_run_inherits_the_stated_kind(harness, autojump_clock) -> None:
    async with harness.peer_harness.start():
        await harness.registry.register(make_register_request(git=RunMetadata(kind="command")))
        await advance_time(harness, FIVE_MINUTES_MS)
        assert [run.kind for run in list_runs(harness)] == ["command"]


@pytest.mark.parametrize("stated", ["", "of a later release"])
@pytest.mark.parametrize(
    ("file", "jobs", "kind"),
    [
        ("ci.yml", {"command": "linux"}, "workflow"),
        ("exec/ci.yml", {"build": "linux"}, "workflow"),
        ("exec/_.yml", {"command": "linux"}, "command"),
        ("exec/_.yml", {"command": DISPATCHER_LABEL, "command--batch": "linux"}, "list"),
        ("exec/_.yml", {"command--items": "linux", "command--batch": "linux", "command": "linux"}, "batches"),
    ],
)
async def test_the_kind_of_a_stored_command_is_derived(harness, stated, file, jobs, kind) -> None:
    run = await submit(harness, SubmitRequest(file, write_workflow(jobs), git=RunMetadata(kind=stated)))
    assert run.kind == kind


@pytest.mark.parametrize(
    ("steps", "placement", "kind"),
    [
        ([value("a")], "job", "workflow"),
        ([MAP], "run", "workflow"),
        ([MAP], "job", "map"),
        ([MAP, value("a", "m")], "job", "workflow_with_maps"),
    ],
)
async def test_a_python_workflow_has_the_same_kind_whether_stated_or_derived(harness, steps, placement, kind) -> None:
    plan = plan_distribution(flow(*steps), {}, placement=placement, source=False)
    assert plan.kind == kind
    run = await submit(harness, SubmitRequest("flow.yml", plan.text, payload=dict(plan.payload)))
    assert run.kind == kind
