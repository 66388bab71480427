"""Tests that many small jobs, run as one workflow, give the same results as on GitHub."""

import json
from textwrap import indent

import pytest
import trio

from coterie_protocols.clock.ops import Status
from coterie_protocols.scheduling.tasks.step_records import StepRecord, decode_steps_untrusted
from coterie_protocols.stimuli import TaskResult
from support.github_cases import CASES, FILES, JobCase
from support.runner_harness import RunnerHarness

CHECKOUT = "- uses: actions/checkout@v5\n"
LETTERS: dict[Status, str] = {"success": "S", "failure": "F", "skipped": "K", "cancelled": "C"}
OUTPUTS = """
  outputs:
    needs: [{keys}]
    if: always()
    runs-on: any
    steps:
      - run: echo "$OUTPUTS"
        env: {{OUTPUTS: "outputs are ${{{{ toJSON(needs) }}}}"}}
"""


class Outcome:
    """The results of all cases, by name."""

    def __init__(self, harness: RunnerHarness, result: TaskResult) -> None:
        assert result.steps is not None
        records = decode_steps_untrusted(harness.blobs.get_path(result.steps).read_bytes())
        self.steps = {job.id: job.steps for job in records}
        self.status = {job.id: job.status for job in result.jobs}
        self.lines: dict[str, list[str]] = {}
        for line in harness.log.lines:
            job, _, text = line.partition(" | ")
            self.lines.setdefault(job, []).append(text)
        text = "\n".join(self.lines["outputs"])
        self.needs = json.JSONDecoder().raw_decode(text.rpartition("outputs are ")[2])[0]


def build_workflow() -> str:
    jobs = "".join(f"  {name}:\n{indent(build_job(case), '    ')}" for name, case in CASES.items())
    return f"on: push\njobs:\n{jobs}{OUTPUTS.format(keys=', '.join(CASES))}"


def build_job(case: JobCase) -> str:
    steps = (CHECKOUT if has_actions(case) else "") + case.steps.strip("\n")
    return f"runs-on: any\n{case.job}\nsteps:\n{indent(steps, '  ')}\n"


def has_actions(case: JobCase) -> bool:
    return "uses: ./" in case.steps


@pytest.fixture(scope="module")
def outcome(tmp_path_factory: pytest.TempPathFactory) -> Outcome:
    harness = RunnerHarness(tmp_path_factory.mktemp("github"))
    task = harness.make_task(build_workflow(), placement="run", source=harness.store_tree(FILES))
    return Outcome(harness, trio.run(harness.run, task, 120))


def format_result_letters(step: StepRecord) -> str:
    return "".join(dict.fromkeys((LETTERS[step.outcome], LETTERS[step.conclusion])))


@pytest.mark.needs_tool("node")
@pytest.mark.parametrize("name", CASES)
def test_job_result_matches_github(outcome: Outcome, name: str) -> None:
    case, lines, steps = CASES[name], outcome.lines[name], outcome.steps[name]
    print("\n".join(lines))
    steps = steps[1:] if has_actions(case) else steps
    annotations = [f"{annotation.level} {annotation.message}" for step in steps for annotation in step.annotations]
    for index, expected in enumerate(case.annotations[: len(annotations)]):
        if expected.endswith("…") and annotations[index].startswith(expected[:-1]):
            annotations[index] = expected
    assert " ".join(map(format_result_letters, steps)) == case.results
    assert [line.removeprefix("> ") for line in lines if line.startswith("> ")] == list(case.printed)
    assert annotations == list(case.annotations)
    results = case.results.split()
    assert outcome.status[name] == ("failure" if "F" in results else "cancelled" if "C" in results else "success")
    assert outcome.needs[name]["outputs"] == json.loads(case.outputs)
