"""Tests that local and cluster runs explain their failures alike. The jobs really run."""

import json
from collections.abc import Generator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
import trio
from pydantic_core import to_json

from coterie.app.local.store.directories import LocalRun
from coterie.app.local.store.run_file import load_run
from coterie.app.local.store.views import describe_steps
from coterie.cli.render.failed_steps import explain_failures, fetch_failed_steps
from coterie.cli.render.insights import format_tests
from coterie.cli.render.run_list import describe_row
from coterie.cli.runs.logs import print_failed_logs
from coterie.cluster.overview.overview import OverviewService
from coterie.cluster.overview.run_index import RunFilter
from coterie.formats.log_file import LINE_CHARS_MAX
from support.differential_run import WorkflowCase, build_request, open_cluster, run_standalone

LINUX = "runs-on: ubuntu-latest"
everywhere = pytest.mark.parametrize("placement", ["local", "job", "run"])


@dataclass
class FinishedRun:
    """What commands read about a run. It stands in for their client. `failure` is the column of `coterie list`."""

    document: Any
    steps: Any
    logs: dict[str, bytes]
    failure: str

    def run_steps(self, run: str) -> Any:
        return {"jobs": self.steps}

    def log(self, run: str, job: str, attempt: None, follow: bool, offset: int = 0) -> Generator[bytes]:
        yield self.logs[job][offset:]

    def read_failed_logs(self, capsys: pytest.CaptureFixture[str]) -> str:
        capsys.readouterr()
        print_failed_logs(self, self.document, None, False, False)
        return "".join(capsys.readouterr())


def run_workflow(directory: Path, placement: str, jobs: str, called: str = "", header: str = "") -> FinishedRun:
    files = {"called.yml": f"on: workflow_call\njobs: {{{called}}}"} if called else {}
    case = WorkflowCase(f"on: push\n{header}\njobs: {{{jobs}}}", files=files)
    if placement != "local":
        return trio.run(run_in_cluster, directory, placement, case)
    outcome, saved = run_standalone(case, directory), load_run(directory / "run")
    steps = describe_steps(LocalRun(saved.directory, saved.id, True, {}), False)["jobs"]
    logs = {job.id: saved.find_log(job.id, None).read_bytes() for job in saved.jobs.values() if job.log}
    return FinishedRun(outcome.document, steps, logs, outcome.row.failure)


async def run_in_cluster(directory: Path, placement: Any, case: WorkflowCase) -> FinishedRun:
    async with open_cluster(directory) as cluster:
        service = cluster.service
        run = (await service.submit(replace(build_request(case), placement=placement))).run
        view = await cluster.wait_until(run, lambda view: view.ended_at)
        logs: dict[str, bytes] = {}
        for job in (job for job in view.jobs if job.log):
            async with service.open_log(run, job.id, None, 0, follow=False) as chunks:
                logs[job.id] = b"".join([chunk async for chunk in chunks])
        row = await OverviewService(service).get_row(run)
        document, steps, row = json.loads(to_json((view, await service.fetch_steps(run, False), row)))
        return FinishedRun(document, steps, logs, describe_row(row).failure)


def wait_for(file: str) -> str:
    return f"until test -e {file}; do sleep 0.02; done"


@everywhere
def test_only_the_lines_of_the_failed_step_are_shown(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], placement: str
) -> None:
    """The steps have the same name. The noise includes a line that the log splits, and is longer than its tail."""
    noise = f"{wait_for('go')}; seq -f noise%g 9000; printf %0{2 * LINE_CHARS_MAX + 9}d 0; echo; touch noisy"
    tolerated = f"{wait_for('noisy')}; echo ::error::tolerated; touch done; exit 7"
    test = f"echo got $((40 + 1)); touch go; {wait_for('done')}; echo last $((1 + 1)); exit 1"
    steps = (
        f"{{name: Same, background: true, run: '{noise}'}}, "
        f"{{name: Same, background: true, continue-on-error: true, run: '{tolerated}'}}, "
        f"{{name: Same, run: '{test}'}}"
    )
    run = run_workflow(tmp_path, placement, f"a: {{{LINUX}, steps: [{steps}]}}")
    output = run.read_failed_logs(capsys)
    assert [text in output for text in (test, "got 41", "last 2", "exit code 1")] == [True] * 4
    assert [text in output for text in ("noise", "tolerated", "0000", "exit code 7")] == [False] * 4
    if placement != "local":
        lines = fetch_failed_steps(run, run.document, run.steps)["a"].lines
        assert [line.strip() for line in lines[:-1]] == ["got 41", "last 2"]


@everywhere
def test_steps_are_numbered_in_the_order_in_which_they_start(tmp_path: Path, placement: str) -> None:
    server = f"{{name: Server, background: true, run: '{wait_for('go')}'}}"
    steps = f"{server}, {{name: Test, run: exit 0}}, {{name: Stop, run: touch go}}"
    [job] = run_workflow(tmp_path, placement, f"a: {{{LINUX}, steps: [{steps}]}}").steps
    numbers = {step["name"]: step["number"] for step in job["steps"]}
    assert [numbers[name] for name in ("Server", "Test", "Stop")] == [1, 2, 3]
    assert sorted(numbers.values()) == list(range(1, len(numbers) + 1))


@everywhere
def test_a_failed_background_step_explains_its_job(tmp_path: Path, placement: str) -> None:
    steps = "{id: s, name: Server, background: true, run: 'echo real; exit 3'}, {wait: s}"
    unnamed = "{parallel: [{run: exit 4}, {run: exit 0}]}"
    run = run_workflow(tmp_path, placement, f"a: {{{LINUX}, steps: [{steps}]}}, b: {{{LINUX}, steps: [{unnamed}]}}")
    reasons = {job["id"]: job["reason"] for job in explain_failures(run.document, run.steps)["jobs"]}
    assert reasons["a"] == "step 'Server': real"
    assert run.failure.endswith(("real", "exit code 4."))
    [reason] = [job["reason"] for job in run.document["jobs"] if job["id"] == "b"]
    assert reason == "step 'Wait for parallel steps': background steps failed: 'Run exit 4'"


@pytest.mark.parametrize("placement", ["local", "job"])
def test_a_deadlock_is_explained(tmp_path: Path, capsys: pytest.CaptureFixture[str], placement: str) -> None:
    job = f"a: {{{LINUX}, concurrency: G, steps: [{{run: exit 0}}]}}"
    run = run_workflow(tmp_path, placement, job, header="concurrency: g")
    assert run.document["status"] == "cancelled"
    assert run.failure.startswith("a: deadlock: concurrency group")
    assert run.read_failed_logs(capsys).count("deadlock: concurrency group") == 1


@pytest.mark.slow
@everywhere
def test_a_timeout_in_a_called_workflow_is_reported_once(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], placement: str
) -> None:
    called = f"slow: {{{LINUX}, timeout-minutes: 0.005, steps: [{{run: sleep 50}}]}}"
    run = run_workflow(tmp_path, placement, "c: {uses: ./.github/workflows/called.yml}", called)
    assert run.read_failed_logs(capsys).count("the job timed out") == 1


@pytest.mark.slow
async def test_the_overview_counts_timeouts_but_not_tolerated_failures(tmp_path: Path) -> None:
    flaky = f"flaky: {{{LINUX}, continue-on-error: true, steps: [{{run: exit 1}}]}}"
    slow = f"{LINUX}, steps: [{{run: sleep 50}}]"
    async with open_cluster(tmp_path) as cluster:
        service, overview = cluster.service, OverviewService(cluster.service)

        async def submit(jobs: str) -> str:
            return (await service.submit(build_request(WorkflowCase(f"on: push\njobs: {{{jobs}}}")))).run

        cancelled = await submit(f"{flaky}, slow: {{{slow}}}")
        await cluster.wait_until(cancelled, lambda view: view.jobs[0].has_failed)
        assert (await overview.get_snapshot()).failed == ()
        await service.cancel(cancelled, "")
        timed_out = await submit(f"slow: {{timeout-minutes: 0.005, {slow}}}")
        for run in (cancelled, timed_out):
            await cluster.wait_until(run, lambda view: view.ended_at)
        for status, expected in (("failure", [timed_out]), ("cancelled", [timed_out, cancelled])):
            rows = (await overview.list_rows(RunFilter(status=status), "", 10)).rows
            assert sorted((row.run, row.status) for row in rows) == sorted((run, "cancelled") for run in expected)


@everywhere
def test_a_failed_test_explains_the_failure(tmp_path: Path, placement: str) -> None:
    report = '<testsuite><testcase name="sum"><failure message="1 != 2"/></testcase><testcase name="ok"/></testsuite>'
    script = json.dumps(f"echo '{report}' > junit.xml; exit 1")
    run = run_workflow(tmp_path, placement, f"it: {{{LINUX}, steps: [{{run: {script}}}]}}")
    assert run.failure == "it: sum failed: 1 != 2"
    assert format_tests(run.document, run.steps, []) == ["it: 1 test failed, 1 passed", "  ✗ sum", "      1 != 2"]
