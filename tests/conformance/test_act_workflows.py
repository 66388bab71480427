"""Runs the workflows of act's test suite through `coterie workflow run` and compares each job and step.

The workflows are not vendored: set ACT_CHECKOUT to a checkout of github.com/nektos/act.
"""

import os
import re
import shutil
import subprocess
from collections import defaultdict
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final, cast

import pytest

from conformance.act_runner import run_case
from conformance.shared_data import load_json, needs_shared_data

ACT_CHECKOUT: Final = os.environ.get("ACT_CHECKOUT", "")
pytestmark = [
    needs_shared_data,
    pytest.mark.skipif(not ACT_CHECKOUT, reason="ACT_CHECKOUT is not set to a checkout of github.com/nektos/act"),
]

REJECTED_CASES: Final[Mapping[str, str]] = {
    "input-from-cli": "the workflow has no input 'SOME_INPUT'; its inputs are NAME, SOME_VALUE",
    "uses-workflow": "Invalid secret, secret is not defined in the referenced workflow.",
    "workflow_call_inputs": "Required property is missing: type",
}
"""Cases that GitHub rejects and act runs, with GitHub's error message."""
DIVERGENT_CASES: Final[Mapping[str, str]] = {
    "action-cache-v2-fetch-failure-is-job-error": "without a network, only the affected step fails, not the job",
    "no-panic-on-invalid-composite-action": "a composite action without steps is an error, not a no-op",
}
"""Cases whose steps follow GitHub's behavior and differ from act's recording."""

Steps = tuple[tuple[int, str], ...]
"""The steps of a job in order of completion, as (depth within composite actions, outcome)."""


def load_cases() -> list[dict[str, Any]]:
    """Return the cases that need neither a container engine nor the internet."""
    if not ACT_CHECKOUT:
        return []
    document = cast(dict[str, Any], load_json("act_expected.json"))
    return [case for case in document["cases"] if case["class"] == "host_offline"]


@pytest.fixture(scope="module")
def repository(tmp_path_factory: pytest.TempPathFactory) -> Path:
    root = tmp_path_factory.mktemp("act") / "act"
    shutil.copytree(Path(ACT_CHECKOUT) / "pkg", root / "pkg", symlinks=True)
    identity = ("-c", "user.name=t", "-c", "user.email=t@example.org")
    for command in (
        ("init", "-q", "-b", "master"),
        ("remote", "add", "origin", "https://github.com/nektos/act.git"),
        ("add", "-A"),
        (*identity, "commit", "-qm", "x"),
    ):
        subprocess.run(["git", *command], cwd=root, check=True, capture_output=True)
    return root


@pytest.mark.parametrize("case", load_cases(), ids=lambda case: f"{case['name']}-{case['event']}")
def test_workflow_result_matches_the_recording(case: dict[str, Any], repository: Path) -> None:
    result = run_case(case, repository / str(case["dir"]).removesuffix(case["name"]))
    expected_error = REJECTED_CASES.get(case["name"])
    if expected_error is not None:
        assert not result["success"]
        assert expected_error in result["log"]
        return
    assert result["success"] == (case["expected"] == "success"), result["log"]
    if case["name"] not in DIVERGENT_CASES:
        assert group_actual_steps(result["jobs"].values()) == group_recorded_steps(case["act_0_2_89_here"]["steps"])


def test_a_flipped_assertion_fails_the_run(repository: Path) -> None:
    """The suite's assertions are in its steps, so a runner that skipped all steps would pass most cases."""
    workflow = repository / "pkg/runner/testdata/environment-variables/push.yml"
    text = workflow.read_text()
    case = {"name": "environment-variables", "event": "push"}
    assert run_case(case, repository / "pkg/runner/testdata")["success"]
    flipped = re.sub(r'= "(\w+)"|== (\w+)', r'= "not-\1\2"', text, count=1)
    assert flipped != text
    workflow.write_text(flipped)
    try:
        assert not run_case(case, repository / "pkg/runner/testdata")["success"]
    finally:
        workflow.write_text(text)


def group_actual_steps(jobs: Iterable[Mapping[str, Any]]) -> dict[str, list[Steps]]:
    """Return the executed steps by job key."""
    steps_by_job: dict[str, list[Steps]] = defaultdict(list)
    for job in jobs:
        steps = [step for step in job["steps"] if step["stage"] == "main" and step["outcome"] != "skipped"]
        if steps:
            key = job["id"].rpartition(" / ")[2].partition(" (")[0]
            # Skip the step that Coterie adds.
            steps_by_job[key].append(tuple((len(step["path"]), step["outcome"]) for step in steps[1:]))
    return {key: sorted(combinations) for key, combinations in steps_by_job.items() if any(combinations)}


def group_recorded_steps(steps: Iterable[tuple[str, str, list[str], str, str]]) -> dict[str, list[Steps]]:
    """Return the steps in act's recording by job key."""
    steps_by_combination: dict[str, list[tuple[int, str]]] = defaultdict(list)
    for combination, stage, path, _, outcome in steps:
        if stage == "Main" and outcome != "skipped":
            steps_by_combination[combination].append((len(path), outcome))
    steps_by_job: dict[str, list[Steps]] = defaultdict(list)
    for combination, job_steps in steps_by_combination.items():
        steps_by_job[combination.partition(" {")[0]].append(tuple(job_steps))
    return {key: sorted(combinations) for key, combinations in steps_by_job.items()}
