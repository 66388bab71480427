"""Runs generated workflows through the local scheduler and the cluster's, and compares what users see."""

import json
import re
import tempfile
from pathlib import Path
from typing import Any, Final

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from support.differential_run import BLOCKING_STEP, RunOutcome, WorkflowCase, run_distributed, run_standalone

pytestmark = pytest.mark.slow

BY_CONTEXT: Final = "success() || contains(needs.*.outputs.value, 'j1')"
"""The schedulers are documented to differ for a running call with this condition, if the run is cancelled."""
CONDITIONS: Final = (
    *(None, None, None, None, "always()", "failure()", "!cancelled()", "false", "success() || failure()"),
    *("always() && contains(needs.*.result, 'skipped')", "contains(needs.*.outputs.value, 'j0')"),
    *("cancelled()", "failure() || cancelled()", BY_CONTEXT),
)
REPORT: Final = (
    "echo SAID ${{ join(needs.*.result, '+') }} ${{ join(needs.*.outputs.value, '+') }} "
    "in=${{ inputs.text }} secret=${{ secrets.KEY != '' }}"
)
INTERFACE: Final = {"inputs": {"text": {"type": "string"}, "held": {"type": "string"}}, "secrets": {"KEY": {}}}
DYNAMIC_VALUES: Final = "${{ fromJSON(join(needs.*.result, '') && '[1, 2]' || '[3]') }}"
RUN_KEYS: Final = ("schema", "status", "conclusion", "workflow", "event", "is_trial", "is_debug")
RUN_GROUP: Final = "Whole-Run"
HELD_GROUP: Final = "${{ inputs.held }}"
"""In a called workflow, a group that the run or one of the callers holds."""
SHARED_QUEUE: Final = {"group": "shared", "queue": "max"}
"""Serializes jobs. Their order depends on timing but their results do not, provided that none of them blocks."""


@st.composite
def groups(draw: st.DrawFn, key: str, is_serial: bool, is_called: bool) -> dict[str, Any] | None:
    """Draw a group that is certain to deadlock, or for which no other job competes at the same time."""
    private = key if is_serial else f"{key}-${{{{ matrix.n }}}}"
    name = draw(st.sampled_from([None] * 6 + ([HELD_GROUP] if is_called else [RUN_GROUP.upper(), *[private] * 3])))
    return name and {"group": name, "cancel-in-progress": draw(st.booleans())}


@st.composite
def jobs(draw: st.DrawFn, key: str, earlier: list[str], callees: list[str], is_called: bool) -> dict[str, Any]:
    job: dict[str, Any] = {}
    if earlier and (needs := draw(st.lists(st.sampled_from(earlier), max_size=2, unique=True))):
        job["needs"] = needs
    if condition := draw(st.sampled_from(CONDITIONS)):
        job["if"] = condition
    # Which combinations fail-fast cancels depends on timing, unless they run one at a time.
    is_serial = draw(st.booleans())
    if values := draw(st.sampled_from([None, None, [1, 2], DYNAMIC_VALUES])):
        job["strategy"] = {"matrix": {"n": values}, "fail-fast": is_serial, "max-parallel": int(is_serial)}
    if draw(st.integers(0, 5)) == 0:
        job["permissions"] = {"contents": "write"}
    if group := draw(groups(key, is_serial, is_called)):
        job["concurrency"] = group
    if callees and draw(st.booleans()):
        if condition == BY_CONTEXT:
            del job["if"]
        secrets = draw(st.sampled_from(["inherit", {}, {"KEY": "${{ secrets.KEY }}"}]))
        held = group["group"] if group else HELD_GROUP if is_called else RUN_GROUP
        arguments = {"text": f"{key}-${{{{ join(needs.*.outputs.value, '-') }}}}", "held": held}
        return {
            **job,
            "uses": f"./.github/workflows/{draw(st.sampled_from(callees))}",
            "with": arguments,
            "secrets": secrets,
        }
    labels = ["ubuntu-latest"] * 4 + ["windows-latest", "${{ matrix.n == 2 && 'macos-14' || 'ubuntu-latest' }}"]
    exit_code = draw(st.sampled_from(["0", "0", "0", "0", "1", "${{ matrix.n == 1 && 1 || 0 }}"]))
    blocking = draw(st.sampled_from([[], [], [BLOCKING_STEP]]))
    if not blocking and not group and draw(st.integers(0, 3)) == 0:
        job["concurrency"] = SHARED_QUEUE
    return {
        **job,
        "runs-on": draw(st.sampled_from(labels)),
        "continue-on-error": draw(st.integers(0, 5)) == 0,
        "outputs": {"value": key},
        "steps": [*blocking, {"run": f"{REPORT}; exit {exit_code}"}],
    }


@st.composite
def workflows(draw: st.DrawFn, count_max: int, callees: list[str], is_called: bool) -> str:
    keys = [f"j{number}" for number in range(draw(st.integers(1, count_max)))]
    outputs = {"value": {"value": f"${{{{ jobs.{keys[-1]}.outputs.value }}}}"}}
    group = draw(st.sampled_from([None, None, None, HELD_GROUP])) if is_called else RUN_GROUP
    return json.dumps(
        {
            **({"concurrency": group} if group else {}),
            "on": {"workflow_call": {**INTERFACE, "outputs": outputs}} if is_called else "push",
            "jobs": {key: draw(jobs(key, keys[:index], callees, is_called)) for index, key in enumerate(keys)},
        }
    )


@st.composite
def cases(draw: st.DrawFn) -> WorkflowCase:
    files = {"inner.yml": draw(workflows(2, [], True)), "outer.yml": draw(workflows(2, ["inner.yml"], True))}
    text = draw(workflows(4, sorted(files), False))
    return WorkflowCase(text, secrets={"KEY": "hush-hush"}, files=files, skips_other_platforms=True, is_cancelled=True)


def build_crossed_calls(needed: dict[str, str], is_nested: bool = False) -> WorkflowCase:
    """Each key of `needed` is a call that holds the group of that name, and has a job that needs the value's group.

    The barrier lets all calls acquire their groups first. With `is_nested`, the job that waits is a call too.
    """
    work = {"runs-on": "ubuntu-latest", "steps": [{"run": "echo SAID done"}]}
    waiting = {"needs": "barrier", "concurrency": {"group": "${{ inputs.needed }}", "queue": "max"}}
    holder = {
        "on": {"workflow_call": {"inputs": {"held": {"type": "string"}, "needed": {"type": "string"}}}},
        "concurrency": HELD_GROUP,
        "jobs": {
            "barrier": {**work, "steps": [BLOCKING_STEP]},
            "job": {**waiting, **({"uses": "./.github/workflows/leaf.yml"} if is_nested else work)},
        },
    }
    calls = {
        key: {"uses": "./.github/workflows/holder.yml", "with": {"held": key, "needed": group}}
        for key, group in needed.items()
    }
    files = {"holder.yml": json.dumps(holder), "leaf.yml": json.dumps({"on": "workflow_call", "jobs": {"leaf": work}})}
    return WorkflowCase(json.dumps({"on": "push", "jobs": calls}), files=files, has_barrier=True)


@st.composite
def crossed_calls(draw: st.DrawFn) -> WorkflowCase:
    keys = draw(st.lists(st.sampled_from(["z", "a", "a-b", "M"]), min_size=2, unique=True))
    return build_crossed_calls({key: draw(st.sampled_from([*keys, "free"])) for key in keys}, draw(st.booleans()))


def normalize(outcome: RunOutcome) -> dict[str, Any]:
    """Drop the jobs that never started. One scheduler may list them where the other lists only their caller."""
    started = {job: status for job, status in outcome.jobs.items() if status not in ("skipped", "cancelled")}
    return {"status": outcome.status, "jobs": started, "output": outcome.output}


def describe_job(job: dict[str, Any], listed_keys: set[str]) -> dict[str, Any]:
    """Return the fields of a job's document that do not depend on where it ran.

    A coterie evaluates conditions and calls in tasks, so it has attempts and times for jobs that executed no steps. It
    may cancel a call through one of its jobs.
    """
    fields = {name: job[name] for name in ("id", "job", "status", "has_failed", "reason", "outputs")}
    fields["needs"] = [need for need in job["needs"] if need in listed_keys]
    if job["status"] == "cancelled":
        fields["reason"] = re.sub(r"^(?:[^:]+ / [^:]+: )+", "", job["reason"])
    elif job["status"] != "skipped":
        fields["labels"] = job["labels"]
    return fields


def compare_documents(standalone: RunOutcome, distributed: RunOutcome) -> None:
    """Compare the run views and the list rows, including the failure that a row reports."""
    documents = (standalone.document, distributed.document)
    # Only a job that never started may be missing from one view, as `normalize` has verified.
    listed = set.intersection(*({job["id"] for job in document["jobs"]} for document in documents))
    keys = {job["job"] for job in distributed.document["jobs"] if job["id"] in listed}
    local_view, cluster_view = (
        {name: document[name] for name in RUN_KEYS}
        | {"jobs": [describe_job(job, keys) for job in document["jobs"] if job["id"] in listed]}
        for document in documents
    )
    assert cluster_view == local_view

    columns = ["status", "workflow", "repository", "branch", "title", "actor", "event", "failure"]
    if all(len(document["jobs"]) == len(listed) for document in documents):
        columns.append("done")
    local_row, cluster_row = (
        {name: getattr(row, name) for name in columns} for row in (standalone.row, distributed.row)
    )
    if distributed.status == "success" and distributed.document["cancelled_by"]:
        # Only a coterie has members, so only its row names the one whose cancellation had no effect.
        note = re.search(r" \(cancelled too late by home [^)]+\)$", cluster_row["status"])
        assert note is not None
        local_row["status"] += note[0]
    job, _, reason = cluster_row["failure"].partition(": ")
    if reason.startswith("deadlock: ") and job not in listed:  # the call was cancelled through one of its jobs
        cluster_row["failure"] = f"{job.rpartition(' / ')[0]}: {reason}"
    else:
        for name in ("failure", "brief_failure"):
            assert distributed.document[name] == standalone.document[name]
    assert cluster_row == local_row


def compare_schedulers(case: WorkflowCase) -> RunOutcome:
    with tempfile.TemporaryDirectory() as directory:
        standalone = run_standalone(case, Path(directory, "standalone"))
        distributed = run_distributed(case, Path(directory, "distributed"))
    assert normalize(distributed) == normalize(standalone)
    compare_documents(standalone, distributed)
    return standalone


def test_both_schedulers_treat_each_condition_alike_after_a_cancellation(tmp_path: Path) -> None:
    def build_job(needs: list[str], condition: str, *steps: dict[str, str]) -> dict[str, Any]:
        return {"runs-on": "ubuntu-latest", "needs": needs, "if": condition, "steps": [*steps, {"run": REPORT}]}

    workflow_jobs = {
        "fails": build_job([], "true", {"run": "exit 1"}),
        "blocks": build_job([], "true", BLOCKING_STEP),
        "unstarted": build_job(["blocks"], "true"),
        "reports-failure": build_job(["fails", "unstarted"], "failure()"),
        "skipped-first": {"runs-on": "ubuntu-latest", "needs": ["fails"], "steps": [{"run": REPORT}]},
        "cleans-up": build_job(["skipped-first", "blocks"], "always()"),
        "sees-no-failure": build_job(["blocks"], "failure()"),
        "keeps-reporting": build_job(["fails"], "failure()", BLOCKING_STEP),
        "stops": build_job([], "success() || failure()", BLOCKING_STEP),
        "stops-by-context": build_job([], "success() || github.event_name == 'schedule'", BLOCKING_STEP),
        "continues-by-context": build_job([], "success() || github.event_name == 'push'", BLOCKING_STEP),
    }
    case = WorkflowCase(json.dumps({"on": "push", "jobs": workflow_jobs}), is_cancelled=True)
    outcome = run_distributed(case, tmp_path / "distributed")
    assert outcome == run_standalone(case, tmp_path / "standalone")
    assert outcome.output.keys() == {"reports-failure", "cleans-up", "keeps-reporting", "continues-by-context"}
    assert outcome.output["reports-failure"][0].startswith("failure+cancelled")
    assert outcome.output["cleans-up"][0].startswith("skipped+cancelled")


def test_combinations_that_wait_for_their_turn_are_cancelled_alike() -> None:
    def build_matrix(condition: str, second: str, step: dict[str, str]) -> dict[str, Any]:
        strategy = {"matrix": {"include": [{"n": 1, "os": "ubuntu-latest"}, {"n": 2, "os": second}]}, "max-parallel": 1}
        return {"if": condition, "strategy": strategy, "runs-on": "${{ matrix.os }}", "steps": [step]}

    workflow_jobs = {
        "by-context": build_matrix(BY_CONTEXT, "ubuntu-latest", BLOCKING_STEP),
        "left-out": build_matrix("true", "macos-14", BLOCKING_STEP),
        "fails-fast": build_matrix("true", "macos-14", {"run": "exit 1"}),
    }
    text = json.dumps({"on": "push", "jobs": workflow_jobs})
    outcome = compare_schedulers(WorkflowCase(text, skips_other_platforms=True, is_cancelled=True))
    assert sorted(outcome.jobs.values()) == ["cancelled"] * 5 + ["failure"]


@pytest.mark.parametrize("is_nested", [False, True])
def test_both_schedulers_cancel_the_job_with_the_least_id_in_a_deadlock(is_nested: bool) -> None:
    outcome = compare_schedulers(build_crossed_calls({"y": "x", "x": "y"}, is_nested))
    assert (outcome.jobs["x / job"], outcome.jobs["y / job"]) == ("cancelled", "success")
    reasons = {job["id"]: job["reason"] for job in outcome.document["jobs"]}
    assert reasons["x"] == "x / job: deadlock: concurrency group y is held by y, which is waiting for x"


def test_clients_get_the_same_account_of_a_failed_run() -> None:
    def build_job(script: str, **keys: Any) -> dict[str, Any]:
        return {"runs-on": "ubuntu-latest", "steps": [{"run": script}], **keys}

    serial = {"strategy": {"matrix": {"n": [1, 2, 3]}, "max-parallel": 1}, "concurrency": "deploy"}
    annotated = "echo '::error file=a.py,line=3::expected 4'; echo finished; exit 1"
    called = {"test": build_job(annotated), "report": build_job("true", needs="test")}
    workflow_jobs = {
        "tolerated": {**build_job("exit 1"), "continue-on-error": True},
        "serial": build_job("true", **serial),
        "call": {"needs": "serial", "uses": "./.github/workflows/it.yml"},
        "fails-earlier": build_job("exit 1", needs="tolerated"),
    }
    files = {"it.yml": json.dumps({"on": "workflow_call", "jobs": called})}
    outcome = compare_schedulers(WorkflowCase(json.dumps({"on": "push", "jobs": workflow_jobs}), files=files))
    assert outcome.row.failure == "call / test: expected 4"
    assert outcome.document["failure"].startswith("call / test: step 'Run echo")


def test_skipped_jobs_and_cancelled_calls_are_described_alike() -> None:
    def build_job(script: str = "true", **keys: Any) -> dict[str, Any]:
        return {"runs-on": "ubuntu-latest", "steps": [{"run": script}], **keys}

    call = {"uses": "./.github/workflows/it.yml"}
    called = {
        "on": {"workflow_call": {"outputs": {"value": {"value": "${{ jobs.first.outputs.value }}"}}}},
        "jobs": {
            "first": build_job(outputs={"value": "early"}),
            "off": build_job(**{"if": "false"}),
            "after-off": build_job(needs=["first", "off"]),
            "blocks": build_job(needs="first", steps=[BLOCKING_STEP]),
        },
    }
    workflow_jobs = {
        "fails": build_job("exit 1"),
        "matrix": build_job("exit ${{ matrix.n }}", strategy={"matrix": {"n": [0, 1]}, "fail-fast": False}),
        "after-both": build_job(needs=["matrix", "fails"]),
        "after-skipped": build_job(needs="after-both"),
        "recovers": build_job(needs="fails", **{"if": "always()"}),
        "after-recovery": build_job(needs="recovers"),
        "skipped-call": {**call, "needs": "fails"},
        "call": call,
        "idle-call": {"uses": "./.github/workflows/idle.yml"},
    }
    idle = {"on": "workflow_call", "jobs": {"off": build_job(strategy={"matrix": {"n": [1, 2]}}, **{"if": "false"})}}
    files = {"it.yml": json.dumps(called), "idle.yml": json.dumps(idle)}
    text = json.dumps({"on": "push", "jobs": workflow_jobs})
    outcome = compare_schedulers(WorkflowCase(text, files=files, is_cancelled=True))
    described = {job["id"]: job for job in outcome.document["jobs"]}
    unmet = {"after-both": "matrix", "after-recovery": "fails", "call / after-off": "call / off"}
    for job, need in unmet.items():
        assert described[job]["reason"] == f"needs {need}, which did not succeed"
    assert (described["call"]["status"], described["call"]["outputs"]) == ("cancelled", {})


def test_a_run_that_skips_every_job_has_the_same_conclusion() -> None:
    job = {"runs-on": "ubuntu-latest", "if": "false", "steps": [{"run": "true"}]}
    document = compare_schedulers(WorkflowCase(json.dumps({"on": "push", "jobs": {"a": job}}))).document
    assert (document["status"], document["conclusion"]) == ("success", "skipped")


def test_a_cancellation_that_stops_no_job_leaves_both_runs_successful() -> None:
    job = {"runs-on": "ubuntu-latest", "if": "always()", "steps": [BLOCKING_STEP]}
    outcome = compare_schedulers(WorkflowCase(json.dumps({"on": "push", "jobs": {"a": job}}), is_cancelled=True))
    assert outcome.status == "success"


@settings(max_examples=5, phases=[Phase.generate])
@given(cases())
def test_both_schedulers_agree(case: WorkflowCase) -> None:
    compare_schedulers(case)


@pytest.mark.nightly
@settings(max_examples=100, phases=[Phase.generate])
@given(st.one_of(cases(), cases(), crossed_calls()))
def test_both_schedulers_agree_on_many_workflows(case: WorkflowCase) -> None:
    compare_schedulers(case)
