"""Tests for called workflows, cancellation, reruns and skipped platforms in a cluster whose jobs really run."""

import os
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from coterie.cluster.diagnosis.failures import find_decisive_failures
from coterie.cluster.overview.overview import OverviewService
from coterie.cluster.overview.run_index import RunFilter
from coterie.cluster.requests import RerunRequest, SubmitRequest
from coterie.cluster.triggers.workflow_runs import build_workflow_run_event
from coterie.cluster.views import JobView, RunView
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.names import FORMATS_LABEL, RELEASE_LABEL
from coterie_protocols.results import NO_MACHINE, WITHHELD
from coterie_protocols.workflow.authority.environment_rules import EnvironmentRules
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted
from coterie_protocols.workflow.events.trigger_filters import get_string_at
from support.differential_run import WorkflowCase, build_request, open_cluster, run_distributed, run_standalone

LINUX = "runs-on: ubuntu-latest"
CALL = "uses: ./.github/workflows/called.yml"
PASSES = f"{LINUX}, steps: [{{run: 'true'}}]"
BLOCKS = f"{LINUX}, steps: [{{run: 'sleep 50'}}]"


def build(jobs: str, called: str = "", header: str = "") -> SubmitRequest:
    files = {"called.yml": f"on: workflow_call\n{header}\njobs: {{{called}}}"} if called else {}
    return build_request(WorkflowCase(f"on: push\njobs: {{{jobs}}}", files=files))


def get_job(view: RunView, id: str) -> JobView | None:
    return next((job for job in view.jobs if job.id == id), None)


def is_running(view: RunView, id: str) -> bool:
    return (job := get_job(view, id)) is not None and job.step is not None


async def test_the_conclusions_of_workflow_run(tmp_path: Path) -> None:
    fails = f"{LINUX}, steps: [{{run: exit 1}}]"
    cases = {
        f"a: {{{PASSES}}}, b: {{if: false, {PASSES}}}": "success",
        f"a: {{continue-on-error: true, {fails}}}": "success",
        f"a: {{{fails}}}, b: {{needs: a, {PASSES}}}": "failure",
        f"a: {{timeout-minutes: 0.001, {BLOCKS}}}": "cancelled",
    }
    async with open_cluster(tmp_path) as cluster:
        runs = cluster.service.peer.replica.runs
        for jobs, conclusion in cases.items():
            run = (await cluster.service.submit(build(jobs))).run
            await cluster.wait_until(run, lambda view: view.ended_at)
            record = runs.get(RunId(run))
            plan = decode_submission_untrusted(cluster.service.blobs.read_bytes(record.submission.op.plan))
            for action, expected in (("requested", None), ("in_progress", None), ("completed", conclusion)):
                assert build_workflow_run_event(action, record, plan, runs)["workflow_run"]["conclusion"] == expected


async def test_a_cancelled_run_concludes_cancelled_although_its_job_survived(tmp_path: Path) -> None:
    fifo = tmp_path / "fifo"
    os.mkfifo(fifo)
    request = build(f"a: {{if: always(), {LINUX}, steps: [{{if: always(), run: 'cat {fifo}'}}]}}")
    async with open_cluster(tmp_path) as cluster:
        run, runs = (await cluster.service.submit(request)).run, cluster.service.peer.replica.runs
        await cluster.wait_until(run, lambda view: is_running(view, "a"))
        await cluster.service.cancel(run, "")
        await trio.Path(fifo).write_text("")
        assert (await cluster.wait_until(run, lambda view: view.finality == "final")).status == "success"
        record = runs.get(RunId(run))
        plan = decode_submission_untrusted(cluster.service.blobs.read_bytes(record.submission.op.plan))
        assert build_workflow_run_event("completed", record, plan, runs)["workflow_run"]["conclusion"] == "cancelled"


async def test_called_jobs_have_their_own_labels(tmp_path: Path) -> None:
    request = build(f"call: {{{CALL}}}", f"here: {{{PASSES}}}, there: {{runs-on: gpu, steps: [{{run: 'true'}}]}}")
    async with open_cluster(tmp_path) as cluster:
        run = (await cluster.service.submit(request)).run
        view = await cluster.wait_until(run, lambda view: view.jobs[0].status == "success")
    assert [(job.id, job.status, job.labels) for job in view.jobs] == [
        ("call / here", "success", ("ubuntu-latest",)),
        ("call / there", "queued", ("gpu",)),
        ("call", "waiting", ()),
    ]


async def test_the_name_of_a_called_job_reveals_no_secret(tmp_path: Path) -> None:
    called = "on: {workflow_call: {inputs: {t: {type: string}}}}"
    called += f"\njobs: {{a: {{name: 'With ${{{{ inputs.t }}}}', {PASSES}}}}}"
    text = f"on: push\njobs: {{call: {{name: Backend, {CALL}, with: {{t: '${{{{ github.token }}}}'}}}}}}"
    request = build_request(WorkflowCase(text, files={"called.yml": called}))
    async with open_cluster(tmp_path) as cluster:
        run = (await cluster.service.submit(replace(request, secrets={"GITHUB_TOKEN": "not-for-the-clock"}))).run
        view = await cluster.wait_until(run, lambda view: len(view.jobs) == 2)
    assert [job.name for job in view.jobs] == ["Backend / With ***", "Backend"]


@pytest.mark.parametrize("key", ["strategy: {matrix: {t: [T]}}", "concurrency: T", "environment: T"])
async def test_a_called_job_fails_instead_of_recording_a_secret(tmp_path: Path, key: str) -> None:
    key = key.replace("T", "'${{ inputs.t }}'")
    called = f"on: {{workflow_call: {{inputs: {{t: {{type: string}}}}}}}}\njobs: {{a: {{{key}, {PASSES}}}}}"
    text = f"on: push\njobs: {{call: {{{CALL}, with: {{t: '${{{{ github.token }}}}'}}}}}}"
    request = build_request(WorkflowCase(text, files={"called.yml": called}))
    async with open_cluster(tmp_path) as cluster:
        run = (await cluster.service.submit(replace(request, secrets={"GITHUB_TOKEN": "not-for-the-clock"}))).run
        view = await cluster.wait_until(run, lambda view: view.status in ("success", "failure"))
    assert "not-for-the-clock" not in repr(view)
    assert "would reveal a secret" in repr(view)


async def test_matrix_option_selects_combinations_of_a_called_workflow(tmp_path: Path) -> None:
    request = build(f"call: {{{CALL}}}", f"test: {{strategy: {{matrix: {{n: [1, 2]}}}}, {PASSES}}}")
    async with open_cluster(tmp_path) as cluster:
        outcome = await cluster.finish((await cluster.service.submit(replace(request, matrix={"n": ("2",)}))).run)
    assert outcome.jobs == {"call / test (2)": "success", "call": "success"}


async def test_called_workflow_holds_its_group_between_its_jobs(tmp_path: Path) -> None:
    called = f"first: {{{PASSES}}}, second: {{needs: first, {BLOCKS}}}"
    request = build(f"call: {{{CALL}}}", called, "concurrency: production")
    async with open_cluster(tmp_path) as cluster:
        older = (await cluster.service.submit(request)).run
        await cluster.wait_until(older, lambda view: is_running(view, "call / second"))
        newer = (await cluster.service.submit(request)).run
        view = await cluster.wait_until(newer, lambda view: len(view.jobs) == 3)
        assert [(job.status, "concurrency group production" in job.reason) for job in view.jobs] == [
            ("waiting", True)
        ] * 3
        await cluster.service.cancel(older, "")
        await cluster.wait_until(newer, lambda view: is_running(view, "call / second"))


async def test_newer_call_cancels_the_older_one_but_not_its_cleanup(tmp_path: Path) -> None:
    called = f"work: {{{BLOCKS}}}, clean: {{needs: work, if: cancelled(), {PASSES}}}"
    request = build(f"call: {{{CALL}}}", called, "concurrency: {group: production, cancel-in-progress: true}")
    async with open_cluster(tmp_path) as cluster:
        older = (await cluster.service.submit(request)).run
        await cluster.wait_until(older, lambda view: is_running(view, "call / work"))
        await cluster.service.submit(request)
        outcome = await cluster.finish(older)
    assert outcome.jobs == {"call / work": "cancelled", "call / clean": "success", "call": "cancelled"}


async def test_called_job_in_the_group_of_its_caller_reports_the_deadlock(tmp_path: Path) -> None:
    request = build(f"call: {{concurrency: one, {CALL}}}", f"work: {{concurrency: One, {PASSES}}}")
    async with open_cluster(tmp_path) as cluster:
        view = await cluster.wait_for_status((await cluster.service.submit(request)).run, "cancelled")
    assert view.jobs[0].reason.startswith("deadlock")


async def test_approval_is_requested_after_the_preceding_called_jobs(tmp_path: Path) -> None:
    request = build(f"call: {{{CALL}}}", f"build: {{{PASSES}}}, deploy: {{needs: build, environment: prod, {PASSES}}}")
    async with open_cluster(tmp_path) as cluster:
        cluster.service.values.environments.set("prod", "", EnvironmentRules(approvers=(cluster.service.key.peer_id,)))
        run = (await cluster.service.submit(request)).run
        view = await cluster.wait_until(run, lambda view: any(job.approvers for job in view.jobs))
        assert [job.status for job in view.jobs] == ["success", "waiting", "waiting"]
        await cluster.service.approve(run, "call", reject=False, comment="")
        runs = cluster.service.peer.replica.runs
        assert runs.get_approval(runs.get(RunId(run)), "call / deploy"), "a restart would lose the approval"
        assert (await cluster.finish(run)).jobs == dict.fromkeys(("call / build", "call / deploy", "call"), "success")


@pytest.mark.parametrize("is_called", [False, True])
async def test_a_computed_environment_is_evaluated_before_approval(tmp_path: Path, is_called: bool) -> None:
    jobs = f"pick: {{outputs: {{first: Staging, second: prod}}, {PASSES}}}, " + ", ".join(
        f"{key}: {{needs: pick, environment: '${{{{ needs.pick.outputs.{key} }}}}', {PASSES}}}"
        for key in ("first", "second")
    )
    request, prefix = (build(f"call: {{{CALL}}}", jobs), "call / ") if is_called else (build(jobs), "")
    async with open_cluster(tmp_path) as cluster:
        rules = EnvironmentRules(approvers=(cluster.service.key.peer_id,), protected=True)
        for name in ("prod", "unused"):
            cluster.service.values.environments.set(name, "", rules)
        run = (await cluster.service.submit(request)).run
        await cluster.wait_until(run, lambda view: (job := get_job(view, prefix + "first")) and job.ended_at)
        view = await cluster.wait_until(run, lambda view: any(job.approvers for job in view.jobs))
        assert [(job.job, job.environments) for job in view.jobs if job.approvers] == [(prefix + "second", ("prod",))]
        await cluster.service.approve(run, None, reject=False, comment="")
        assert (await cluster.finish(run)).status == "success"
        record = cluster.service.peer.replica.runs.get(RunId(run))
        assert record is not None
        assert [task.environment for task in record.protected_tasks.values()] == ["staging", "prod"]


@pytest.mark.parametrize("pause_s", [0, 10])
async def test_a_reused_rejection_has_no_log(tmp_path: Path, pause_s: int) -> None:
    request = build(
        f"pick: {{outputs: {{name: prod}}, {PASSES}}}, other: {{{PASSES}}}, "
        f"deploy: {{needs: pick, environment: '${{{{ needs.pick.outputs.name }}}}', {PASSES}}}"
    )
    async with open_cluster(tmp_path) as cluster:
        cluster.service.values.environments.set("prod", "", EnvironmentRules(approvers=(cluster.service.key.peer_id,)))
        first = (await cluster.service.submit(request)).run
        await cluster.wait_until(first, lambda view: any(job.approvers for job in view.jobs))
        await cluster.service.approve(first, None, reject=True, comment="not today")
        await cluster.wait_for_status(first, "failure")
        second = (await cluster.service.rerun(first, RerunRequest(job="other", pause_s=pause_s))).run
        view = await cluster.wait_for_status(second, "failure")
        (job,) = (job for job in view.jobs if job.job == "deploy")
        with pytest.raises(NotFound, match="never ran: rejected: not today"):
            async with cluster.service.open_log(second, job.id, None, 0, False) as chunks:
                await anext(chunks)


@pytest.mark.parametrize("is_called", [False, True])
async def test_a_debug_rerun_denies_a_computed_environment_without_waiting(tmp_path: Path, is_called: bool) -> None:
    jobs = (
        f"pick: {{outputs: {{name: prod}}, {PASSES}}}, "
        f"deploy: {{needs: pick, environment: '${{{{ needs.pick.outputs.name }}}}', {PASSES}}}"
    )
    async with open_cluster(tmp_path) as cluster:
        cluster.service.values.environments.set("prod", "", EnvironmentRules(approvers=(cluster.service.key.peer_id,)))
        first = (await cluster.service.submit(build(f"call: {{{CALL}}}", jobs) if is_called else build(jobs))).run
        await cluster.wait_until(first, lambda view: any(job.approvers for job in view.jobs))
        await cluster.service.approve(first, None, reject=True, comment="")
        await cluster.wait_for_status(first, "failure")
        second = (await cluster.service.rerun(first, RerunRequest(failed=True, pause_s=10))).run
        view = await cluster.wait_for_status(second, "failure")
    assert [job.kept_from for job in view.jobs if job.job.endswith("pick")] == [first]
    assert any("a debug run cannot use" in job.reason for job in view.jobs), view.jobs


async def test_rerun_keeps_the_run_id_and_repeats_only_the_failed_called_job(tmp_path: Path) -> None:
    report = "echo SAID $GITHUB_RUN_ID $GITHUB_RUN_ATTEMPT"
    called = (
        f"good: {{{LINUX}, steps: [{{run: {report}}}]}}, "
        f"flaky: {{{LINUX}, steps: [{{run: '{report}; test $GITHUB_RUN_ATTEMPT = 2'}}]}}"
    )
    async with open_cluster(tmp_path) as cluster:
        first = (await cluster.service.submit(build(f"call: {{{CALL}}}", called))).run
        number = (await cluster.finish(first)).output["call / good"][0].split()[0]
        second = (await cluster.service.rerun(number, RerunRequest(failed=True))).run
        outcome = await cluster.finish(second)
        assert (outcome.status, outcome.output) == ("success", {"call / flaky": [f"{number} 2"]})
        assert cluster.service.run(number).run == second != first
        third = (await cluster.service.rerun(number, RerunRequest(job="call"))).run
        assert (await cluster.finish(third)).output == {job: [f"{number} 3"] for job in ("call / good", "call / flaky")}


async def test_cleanup_jobs_run_after_a_cancellation(tmp_path: Path) -> None:
    conditions = {"always": "always()", "cancelled": "cancelled()", "unless": "'!cancelled()'", "plain": "true"}
    dependents = ", ".join(f"{key}: {{needs: next, if: {text}, {PASSES}}}" for key, text in conditions.items())
    request = build(
        f"work: {{{BLOCKS}}}, next: {{needs: work, {PASSES}}}, {dependents}, "
        f"call: {{needs: work, if: always(), {CALL}}}",
        f"stop: {{{PASSES}}}",
    )
    async with open_cluster(tmp_path) as cluster:
        run = (await cluster.service.submit(request)).run
        await cluster.wait_until(run, lambda view: is_running(view, "work"))
        stopping = await cluster.service.cancel(run, "")
        assert [job.status for job in stopping.jobs if job.id == "always"] == ["waiting"]
        outcome = await cluster.finish(run)
    assert outcome.status == "cancelled"
    succeeded = {job for job, status in outcome.jobs.items() if status == "success"}
    assert succeeded == {"always", "cancelled", "call / stop", "call"}


async def test_second_cancellation_ends_a_cleanup_job_that_has_no_machine(tmp_path: Path) -> None:
    request = build(f"work: {{{BLOCKS}}}, clean: {{needs: work, if: always(), runs-on: gpu, steps: [{{run: x}}]}}")
    async with open_cluster(tmp_path) as cluster:
        run = (await cluster.service.submit(request)).run
        await cluster.wait_until(run, lambda view: is_running(view, "work"))
        assert (await cluster.service.cancel(run, "")).status == "running"
        assert (await cluster.service.cancel(run, "")).status == "cancelled"


async def test_second_cancellation_stops_a_running_cleanup_job(tmp_path: Path) -> None:
    async with open_cluster(tmp_path) as cluster:
        run = (await cluster.service.submit(build(f"clean: {{if: always(), {BLOCKS}}}"))).run
        await cluster.wait_until(run, lambda view: is_running(view, "clean"))
        assert (await cluster.service.cancel(run, "")).status == "running"
        await cluster.service.cancel(run, "")
        assert (await cluster.finish(run)).jobs == {"clean": "cancelled"}


async def test_fail_fast_stops_combinations_whatever_their_condition(tmp_path: Path) -> None:
    fifo = tmp_path / "fifo"
    os.mkfifo(fifo)
    scripts = f"['cat {fifo}; exit 1', 'echo >{fifo}; sleep 50']"
    job = f"if: always(), strategy: {{matrix: {{run: {scripts}}}}}, {LINUX}, steps: [run: '${{{{ matrix.run }}}}']"
    async with open_cluster(tmp_path) as cluster:
        outcome = await cluster.finish((await cluster.service.submit(build(f"test: {{{job}}}"))).run)
    assert sorted(outcome.jobs.values()) == ["cancelled", "failure"]


async def test_run_that_never_started_has_nothing_to_clean_up(tmp_path: Path) -> None:
    request = build(f"work: {{runs-on: gpu, steps: [{{run: x}}]}}, clean: {{needs: work, if: always(), {PASSES}}}")
    async with open_cluster(tmp_path) as cluster:
        run = (await cluster.service.submit(request)).run
        assert (await cluster.service.cancel(run, "")).status == "cancelled"


PLATFORMS = f"""
on: push
jobs:
  test:
    strategy: {{matrix: {{os: [ubuntu-latest, windows-latest]}}}}
    runs-on: ${{{{ matrix.os }}}}
    steps: [{{run: 'true'}}]
  installer: {{runs-on: [self-hosted, macOS], steps: [{{run: exit 1}}]}}
  tagged: {{if: false, runs-on: macos-14, steps: [{{run: exit 1}}]}}
  after-tagged: {{needs: tagged, {PASSES}}}
  report: {{needs: [test, installer], {PASSES}}}
  deploy: {{needs: report, environment: prod, {PASSES}}}
  release: {{needs: test, permissions: {{contents: write}}, {PASSES}}}
  announce: {{needs: release, {PASSES}}}
  green:
    if: always()
    needs: [test, installer, release, announce]
    runs-on: ubuntu-latest
    steps: [{{run: "echo SAID ${{{{ join(needs.*.result, ' ') }}}}"}}]
"""


def test_skipped_platforms_let_dependents_run_but_not_publish(tmp_path: Path) -> None:
    case = WorkflowCase(PLATFORMS, skips_other_platforms=True)
    outcome = run_distributed(case, tmp_path / "distributed")
    assert outcome == run_standalone(case, tmp_path / "standalone")
    assert outcome.status == "success"
    assert {job for job, status in outcome.jobs.items() if status != "skipped"} == {
        "test (ubuntu-latest)",
        "report",
        "green",
    }
    assert outcome.output == {"green": ["success success success success"]}


@pytest.mark.parametrize("condition", ["", "if: always(), "])
async def test_job_awaiting_approval_holds_a_group_that_depends_on_needs(tmp_path: Path, condition: str) -> None:
    group = "concurrency: {group: 'to-${{ needs.build.result }}', cancel-in-progress: true}"
    request = build(f"build: {{{PASSES}}}, deploy: {{needs: build, {condition}environment: prod, {group}, {PASSES}}}")

    def is_asking(view: RunView) -> bool:
        return any(job.approvers for job in view.jobs)

    async with open_cluster(tmp_path) as cluster:
        rules = EnvironmentRules(approvers=(cluster.service.key.peer_id,), protected=True)
        cluster.service.values.environments.set("prod", "", rules)
        older = (await cluster.service.submit(request)).run
        await cluster.wait_until(older, is_asking)
        newer = (await cluster.service.submit(request)).run
        assert (await cluster.finish(older)).status == "cancelled"
        await cluster.wait_until(newer, is_asking)
        await cluster.service.approve(newer, "deploy", reject=False, comment="")
        view = await cluster.wait_until(newer, lambda view: view.finality == "final")
        assert [(job.id, job.status, job.is_protected) for job in view.jobs][1:] == [("deploy", "success", True)]
        rerun = (await cluster.service.rerun(newer, RerunRequest(job="deploy"))).run
        await cluster.wait_until(rerun, is_asking)
        await cluster.service.approve(rerun, None, reject=True, comment="")
        assert (await cluster.finish(rerun)).status == "failure"


@pytest.mark.parametrize("placement", ["job", "run"])
@pytest.mark.parametrize(
    "keys", ["timeout-minutes: 0.005, steps: [{run: sleep 50}]", "steps: [{run: sleep 50, timeout-minutes: 0.005}]"]
)
async def test_a_timeout_is_listed_as_a_failure(tmp_path: Path, placement: str, keys: str) -> None:
    async with open_cluster(tmp_path) as cluster:
        run = (await cluster.service.submit(replace(build(f"slow: {{{LINUX}, {keys}}}"), placement=placement))).run
        await cluster.wait_until(run, lambda view: view.ended_at)
        overview = OverviewService(cluster.service)
        failure = (await overview.get_row(run)).failure
        assert failure is not None
        assert failure.job == "slow"
        assert "timed out after 0.005 minutes" in failure.message
        assert [row.run for row in (await overview.get_snapshot()).failed] == [run]


@pytest.mark.parametrize("placement", ["job", "run"])
async def test_a_run_that_skips_all_jobs_is_skipped_and_resolves_no_failure(tmp_path: Path, placement: str) -> None:
    skips = build(f"deploy: {{if: false, {PASSES}}}, call: {{{CALL}}}", f"inner: {{if: false, {PASSES}}}")
    fails = build(f"deploy: {{{LINUX}, steps: [{{run: exit 1}}]}}")
    async with open_cluster(tmp_path) as cluster:
        for request in (fails, skips):
            run = (await cluster.service.submit(replace(request, placement=placement))).run
            view = await cluster.wait_until(run, lambda view: view.ended_at)
        assert (view.status, view.conclusion) == ("success", "skipped")
        runs = cluster.service.peer.replica.runs
        record = runs.get(RunId(run))
        assert record is not None and record.submission is not None  # noqa: PT018
        plan = decode_submission_untrusted(cluster.service.blobs.read_bytes(record.submission.op.plan))
        event = build_workflow_run_event("completed", record, plan, runs)
        assert get_string_at(event, "workflow_run", "conclusion") == "skipped"
        for sha, message in ((plan.git.sha, "Tested"), ("older", plan.git.title)):
            followed = {"workflow_run": {"head_sha": sha, "head_commit": {"message": "Tested"}}}
            event = build_workflow_run_event("completed", record, replace(plan, payload=followed), runs)
            assert get_string_at(event, "workflow_run", "head_commit", "message") == message
        assert [row.status for row in (await OverviewService(cluster.service).get_snapshot()).failed] == ["failure"]
        passes = (await cluster.service.submit(replace(build(f"a: {{{PASSES}}}"), placement=placement))).run
        await cluster.wait_until(passes, lambda view: view.ended_at)
        for status, expected in (("skipped", {run}), ("success", {run, passes})):
            page = await OverviewService(cluster.service).list_rows(RunFilter(status=status), "", 10)
            assert {row.run for row in page.rows} == expected


@pytest.mark.slow
async def test_a_whole_run_reports_every_reason_and_tolerated_failure(tmp_path: Path) -> None:
    request = build(
        f"flaky: {{continue-on-error: true, {LINUX}, steps: [{{run: exit 1}}]}}, "
        f"slow: {{needs: flaky, timeout-minutes: 0.005, strategy: {{matrix: {{n: [1, 2]}}}}, {BLOCKS}}}"
    )
    async with open_cluster(tmp_path) as cluster:
        run = (await cluster.service.submit(replace(request, placement="run"))).run
        view = await cluster.wait_until(run, lambda view: view.ended_at)
    assert [(job.has_failed, job.is_tolerated) for job in view.jobs] == [(True, True), (True, False), (True, False)]
    assert {job.id for job in find_decisive_failures(view)} == {"slow (1)", "slow (2)"}


async def test_withheld_job_does_not_ask_for_approval(tmp_path: Path) -> None:
    request = build(
        f"build: {{runs-on: windows-2025, steps: [{{run: x}}]}}, deploy: {{needs: build, environment: prod, {PASSES}}}"
    )
    async with open_cluster(tmp_path) as cluster:
        cluster.service.values.environments.set("prod", "", EnvironmentRules(approvers=(cluster.service.key.peer_id,)))
        run = (await cluster.service.submit(replace(request, skip_other_platforms=True))).run
        view = await cluster.wait_until(run, lambda view: view.ended_at)
    assert [job.reason for job in view.jobs] == [NO_MACHINE, WITHHELD]
    assert view.status == "cancelled", "a run in which everything was skipped is not a success"


WINDOWS = "runs-on: windows-2025, steps: [{run: x}]"
UPLOADS = f"env: {{KEY: '${{{{ secrets.UPLOAD }}}}'}}, {PASSES}"
LATE_MATRIX = "strategy: {matrix: {n: ['${{ needs.windows.result }}']}}"


@pytest.mark.parametrize(
    ("jobs", "called"),
    [
        (f"windows: {{{WINDOWS}}}, publish: {{needs: windows, {UPLOADS}}}", ""),
        (
            f"windows: {{{WINDOWS}}}, a: {{needs: windows, {PASSES}}}, publish: {{needs: a, if: always(), {UPLOADS}}}",
            "",
        ),
        (f"windows: {{{WINDOWS}}}, publish: {{needs: windows, {LATE_MATRIX}, {UPLOADS}}}", ""),
        (f"windows: {{{WINDOWS}}}, call: {{needs: windows, secrets: inherit, {CALL}}}", f"publish: {{{UPLOADS}}}"),
        (
            f"windows: {{{WINDOWS}}}, call: {{needs: windows, {LATE_MATRIX}, secrets: inherit, {CALL}}}",
            f"publish: {{{UPLOADS}}}",
        ),
        (f"call: {{secrets: inherit, {CALL}}}", f"windows: {{{WINDOWS}}}, publish: {{needs: windows, {UPLOADS}}}"),
        (f"call: {{{CALL}}}, publish: {{needs: call, {UPLOADS}}}", f"windows: {{{WINDOWS}}}"),
    ],
)
async def test_a_job_with_a_secret_does_not_follow_a_skipped_platform(tmp_path: Path, jobs: str, called: str) -> None:
    async with open_cluster(tmp_path) as cluster:
        run = (await cluster.service.submit(replace(build(jobs, called), skip_other_platforms=True))).run
        view = await cluster.wait_until(run, lambda view: view.ended_at)
        [state] = cluster.peer_harness.replica.runs.find(run)
    [publish] = [job for job in view.jobs if "publish" in job.id]
    assert (publish.status, publish.reason) == ("skipped", WITHHELD)
    task = state.specs[publish.id]
    assert FORMATS_LABEL in task.labels, "release 0.7.0 would start it"
    if task.callers:
        assert all(FORMATS_LABEL in spec.labels for spec in state.submission.op.tasks if spec.role)


async def test_other_jobs_still_follow_a_skipped_platform_on_any_release(tmp_path: Path) -> None:
    token = "env: {KEY: '${{ secrets.GITHUB_TOKEN }}'}"
    jobs = f"windows: {{{WINDOWS}}}, check: {{needs: windows, {token}, {PASSES}}}, linux: {{{PASSES}}}, "
    request = build(f"{jobs}upload: {{needs: linux, {UPLOADS}}}")
    async with open_cluster(tmp_path) as cluster:
        run = (await cluster.service.submit(replace(request, skip_other_platforms=True))).run
        outcome = await cluster.finish(run)
        [state] = cluster.peer_harness.replica.runs.find(run)
    assert outcome.jobs == {"windows": "skipped", "check": "success", "linux": "success", "upload": "success"}
    assert not any(FORMATS_LABEL in spec.labels for spec in state.specs.values())


async def test_submission_selects_jobs_and_combinations_and_sets_variables(tmp_path: Path) -> None:
    steps = f"{LINUX}, steps: [{{run: 'echo SAID $WORD'}}]"
    request = build(
        f"first: {{{PASSES}}}, other: {{{BLOCKS}}}, "
        f"test: {{needs: first, strategy: {{matrix: {{n: [1, 2]}}}}, {steps}}}"
    )
    async with open_cluster(tmp_path) as cluster:
        with pytest.raises(UserError, match="has no job 'tset'"):
            await cluster.service.submit(replace(request, jobs=("tset",)))
        selected = replace(request, jobs=("TEST",), matrix={"n": ("2",)}, env={"WORD": "${{ 1 }}"})
        outcome = await cluster.finish((await cluster.service.submit(selected)).run)
    assert (outcome.jobs, outcome.output) == ({"first": "success", "test (2)": "success"}, {"test (2)": ["${{ 1 }}"]})


@pytest.mark.parametrize("protected", [True, False])
async def test_only_the_called_job_with_a_protected_environment_is_protected(tmp_path: Path, protected: bool) -> None:
    matrix = "strategy: {matrix: {n: ['${{ needs.first.result }}']}}"
    request = build(
        f"first: {{{PASSES}}}, call: {{needs: first, {matrix}, {CALL}}}",
        f"build: {{environment: staging, {PASSES}}}, deploy: {{needs: build, environment: prod, {PASSES}}}",
        "concurrency: production",
    )
    async with open_cluster(tmp_path) as cluster:
        cluster.service.values.environments.set("prod", "", EnvironmentRules(("main",), protected=protected))
        run = (await cluster.service.submit(request)).run
        assert (await cluster.finish(run)).status == "success"
        [state] = cluster.peer_harness.replica.runs.find(run)
        assert list(state.protected_tasks) == ["call (success) / deploy"] * protected
        assert all(RELEASE_LABEL in spec.labels for spec in state.specs.values()), "older members must not claim these"


@pytest.mark.parametrize("system", ["windows-latest", "'${{ needs.first.outputs.os || ''windows-latest'' }}'"])
async def test_job_that_is_skipped_for_its_platform_is_not_protected(tmp_path: Path, system: str) -> None:
    matrix = f"strategy: {{matrix: {{os: [ubuntu-latest, {system}]}}}}, runs-on: '${{{{ matrix.os }}}}'"
    steps = "steps: [{run: 'true'}]"
    request = build(f"first: {{{PASSES}}}, deploy: {{needs: first, environment: prod, {matrix}, {steps}}}")
    async with open_cluster(tmp_path) as cluster:
        cluster.service.values.environments.set("prod", "", EnvironmentRules(protected=True))
        run = (await cluster.service.submit(replace(request, skip_other_platforms=True))).run
        assert (await cluster.finish(run)).jobs["deploy (windows-latest)"] == "skipped"
        [state] = cluster.peer_harness.replica.runs.find(run)
        assert list(state.protected_tasks) == ["deploy (ubuntu-latest)"]


@pytest.mark.parametrize(
    ("inputs", "options", "statuses"),
    [
        ("", "", ["failure", "success"]),
        (", overwrite: true", "", ["success", "success"]),
        ("", ", continue-on-error: true", ["success", "success"]),
    ],
)
async def test_concurrent_uploads_of_one_name(tmp_path: Path, inputs: str, options: str, statuses: list[str]) -> None:
    upload = f"{{uses: actions/upload-artifact@v4, with: {{name: out, path: out{inputs}}}{options}}}"
    steps = f"steps: [{{run: touch out}}, {upload}, {{run: 'until [ -e {tmp_path}/go ]; do sleep 0.02; done'}}]"
    request = build(f"work: {{strategy: {{fail-fast: false, matrix: {{n: [1, 2]}}}}, {LINUX}, {steps}}}")
    async with open_cluster(tmp_path) as cluster:
        run = (await cluster.service.submit(request)).run
        await cluster.wait_until(run, lambda view: all("until" in (job.step or "") for job in view.jobs))
        (tmp_path / "go").touch()
        view = await cluster.wait_until(run, lambda view: view.finality == "final")
    assert sorted(job.status for job in view.jobs) == statuses
    assert all(job.attempts[0].status == job.status for job in view.jobs)
    assert all(("artifact name conflict" in job.reason) == (job.status == "failure") for job in view.jobs)


async def test_fail_fast_does_not_open_the_calls_that_max_parallel_held_back(tmp_path: Path) -> None:
    request = build(
        f"call: {{strategy: {{max-parallel: 1, matrix: {{n: [1, 2]}}}}, {CALL}}}",
        f"work: {{if: always(), {LINUX}, steps: [{{run: exit 1}}]}}",
    )
    async with open_cluster(tmp_path) as cluster:
        outcome = await cluster.finish((await cluster.service.submit(request)).run)
    assert outcome.jobs == {"call (1) / work": "failure", "call (1)": "failure", "call (2)": "cancelled"}
