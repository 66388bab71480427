"""Runs generated workflows through the local scheduler and the cluster's, and compares the results."""

import json
import tempfile
from pathlib import Path
from typing import Any, Final

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from support.differential_run import BLOCKING_STEP, RunOutcome, WorkflowCase, run_distributed, run_standalone

CONDITIONS: Final = (
    *(None, None, None, None, "always()", "failure()", "!cancelled()", "false", "success() || failure()"),
    *("always() && contains(needs.*.result, 'skipped')", "contains(needs.*.outputs.value, 'j0')"),
    *("cancelled()", "failure() || cancelled()", "success() || contains(needs.*.outputs.value, 'j1')"),
)
REPORT: Final = (
    "echo SAID ${{ join(needs.*.result, '+') }} ${{ join(needs.*.outputs.value, '+') }} "
    "in=${{ inputs.text }} secret=${{ secrets.KEY != '' }}"
)
INTERFACE: Final = {"inputs": {"text": {"type": "string"}}, "secrets": {"KEY": {}}}
DYNAMIC_VALUES: Final = "${{ fromJSON(join(needs.*.result, '') && '[1, 2]' || '[3]') }}"


@st.composite
def jobs(draw: st.DrawFn, key: str, earlier: list[str], callees: list[str]) -> dict[str, Any]:
    job: dict[str, Any] = {}
    if earlier and (needs := draw(st.lists(st.sampled_from(earlier), max_size=2, unique=True))):
        job["needs"] = needs
    if condition := draw(st.sampled_from(CONDITIONS)):
        job["if"] = condition
    if values := draw(st.sampled_from([None, None, [1, 2], DYNAMIC_VALUES])):
        # Which combinations fail-fast cancels depends on timing, unless they run one at a time.
        is_serial = draw(st.booleans())
        job["strategy"] = {"matrix": {"n": values}, "fail-fast": is_serial, "max-parallel": int(is_serial)}
    if draw(st.integers(0, 5)) == 0:
        job["permissions"] = {"contents": "write"}
    if callees and draw(st.booleans()):
        secrets = draw(st.sampled_from(["inherit", {}, {"KEY": "${{ secrets.KEY }}"}]))
        arguments = {"text": f"{key}-${{{{ join(needs.*.outputs.value, '-') }}}}"}
        return {
            **job,
            "uses": f"./.github/workflows/{draw(st.sampled_from(callees))}",
            "with": arguments,
            "secrets": secrets,
        }
    labels = ["ubuntu-latest"] * 4 + ["windows-latest", "${{ matrix.n == 2 && 'macos-14' || 'ubuntu-latest' }}"]
    exit_code = draw(st.sampled_from(["0", "0", "0", "0", "1", "${{ matrix.n == 1 && 1 || 0 }}"]))
    return {
        **job,
        "runs-on": draw(st.sampled_from(labels)),
        "continue-on-error": draw(st.integers(0, 5)) == 0,
        "outputs": {"value": key},
        "steps": [*draw(st.sampled_from([[], [], [BLOCKING_STEP]])), {"run": f"{REPORT}; exit {exit_code}"}],
    }


@st.composite
def workflows(draw: st.DrawFn, count_max: int, callees: list[str], is_called: bool) -> str:
    keys = [f"j{number}" for number in range(draw(st.integers(1, count_max)))]
    outputs = {"value": {"value": f"${{{{ jobs.{keys[-1]}.outputs.value }}}}"}}
    return json.dumps(
        {
            "on": {"workflow_call": {**INTERFACE, "outputs": outputs}} if is_called else "push",
            "jobs": {key: draw(jobs(key, keys[:index], callees)) for index, key in enumerate(keys)},
        }
    )


@st.composite
def cases(draw: st.DrawFn) -> WorkflowCase:
    files = {"inner.yml": draw(workflows(2, [], True)), "outer.yml": draw(workflows(2, ["inner.yml"], True))}
    text = draw(workflows(4, sorted(files), False))
    return WorkflowCase(text, secrets={"KEY": "hush-hush"}, files=files, skips_other_platforms=True, is_cancelled=True)


def normalize(outcome: RunOutcome) -> RunOutcome:
    """Drop the jobs that never started. One scheduler may list them where the other lists only their caller."""
    started = {job: status for job, status in outcome.jobs.items() if status not in ("skipped", "cancelled")}
    return RunOutcome(outcome.status, started, outcome.output)


def compare_schedulers(case: WorkflowCase) -> None:
    with tempfile.TemporaryDirectory() as directory:
        standalone = run_standalone(case, Path(directory, "standalone"))
        assert normalize(run_distributed(case, Path(directory, "distributed"))) == normalize(standalone)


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


@settings(max_examples=5, phases=[Phase.generate])
@given(cases())
def test_both_schedulers_agree(case: WorkflowCase) -> None:
    compare_schedulers(case)


@pytest.mark.nightly
@settings(max_examples=100, phases=[Phase.generate])
@given(cases())
def test_both_schedulers_agree_on_many_workflows(case: WorkflowCase) -> None:
    compare_schedulers(case)
