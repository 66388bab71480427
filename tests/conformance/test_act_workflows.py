"""Whole workflows of act's own test suite, job by job and step by step, through `coterie workflow run`.

They are not ours to ship: ACT_CHECKOUT names a checkout of github.com/nektos/act.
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
    pytest.mark.skipif(not ACT_CHECKOUT, reason="ACT_CHECKOUT names no checkout of github.com/nektos/act"),
]

REFUSED: Final[Mapping[str, str]] = {
    "input-from-cli": "The workflow has no input 'SOME_INPUT'; its inputs are NAME, SOME_VALUE",
    "uses-workflow": "Invalid secret, secret is not defined in the referenced workflow.",
    "workflow_call_inputs": "Required property is missing: type",
}
"""Cases that GitHub refuses and act runs, with GitHub's words for it."""
DIFFERENT: Final[Mapping[str, str]] = {
    "action-cache-v2-fetch-failure-is-job-error": "without a network the step fails that needs it, not the whole job",
    "no-panic-on-invalid-composite-action": "a composite action without steps is an error, not one that does nothing",
}
"""Cases in which the steps themselves do otherwise than in act's record, as they do on GitHub."""

Steps = tuple[tuple[int, str], ...]
"""The steps of a job in the order in which they ended: the depth within composite actions, and the outcome."""


def cases() -> list[dict[str, Any]]:
    """The cases that need neither an engine nor the internet."""
    if not ACT_CHECKOUT:
        return []
    document = cast(dict[str, Any], load_json("act_expected.json"))
    return [case for case in document["cases"] if case["class"] == "host_offline"]


@pytest.fixture(scope="module")
def repository(tmp_path_factory: pytest.TempPathFactory) -> Path:
    top = tmp_path_factory.mktemp("act") / "act"
    shutil.copytree(Path(ACT_CHECKOUT) / "pkg", top / "pkg", symlinks=True)
    identity = ("-c", "user.name=t", "-c", "user.email=t@example.org")
    for command in (
        ("init", "-q", "-b", "master"),
        ("remote", "add", "origin", "https://github.com/nektos/act.git"),
        ("add", "-A"),
        (*identity, "commit", "-qm", "x"),
    ):
        subprocess.run(["git", *command], cwd=top, check=True, capture_output=True)
    return top


@pytest.mark.parametrize("case", cases(), ids=lambda case: f"{case['name']}-{case['event']}")
def test_a_workflow_ends_as_recorded(case: dict[str, Any], repository: Path) -> None:
    result = run_case(case, repository / str(case["dir"]).removesuffix(case["name"]))
    refusal = REFUSED.get(case["name"])
    if refusal is not None:
        assert not result["success"]
        assert refusal in result["log"]
        return
    assert result["success"] == (case["expected"] == "success"), result["log"]
    if case["name"] not in DIFFERENT:
        assert ours(result["jobs"].values()) == recorded(case["act_0_2_89_here"]["steps"])


def test_a_flipped_assertion_fails_the_run(repository: Path) -> None:
    """The suite's assertions are made by the steps, so a runner that runs no steps would pass most of it."""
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


def ours(jobs: Iterable[Mapping[str, Any]]) -> dict[str, list[Steps]]:
    """The steps that ran, by the key of their job."""
    found: dict[str, list[Steps]] = defaultdict(list)
    for job in jobs:
        steps = [step for step in job["steps"] if step["stage"] == "main" and step["outcome"] != "skipped"]
        if steps:
            key = job["id"].rpartition(" / ")[2].partition(" (")[0]
            found[key].append(tuple((len(step["path"]), step["outcome"]) for step in steps[1:]))  # the first is ours
    return {key: sorted(legs) for key, legs in found.items() if any(legs)}


def recorded(steps: Iterable[tuple[str, str, list[str], str, str]]) -> dict[str, list[Steps]]:
    """Reads the steps of each job from act's record."""
    legs: dict[str, list[tuple[int, str]]] = defaultdict(list)
    for leg, stage, path, _, outcome in steps:
        if stage == "Main" and outcome != "skipped":
            legs[leg].append((len(path), outcome))
    found: dict[str, list[Steps]] = defaultdict(list)
    for leg, listed in legs.items():
        found[leg.partition(" {")[0]].append(tuple(listed))
    return {key: sorted(each) for key, each in found.items()}
