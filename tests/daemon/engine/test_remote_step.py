"""Tests for running an engine step inside a job, using the runner's environment and output file."""

import io
import json
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import chdir, redirect_stdout
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from coterie.actions.runner.steps.environment_files import parse_key_values
from coterie.engine.distributed.document import Placement, plan_distribution
from coterie.engine.distributed.job import RESULT_BYTES_MAX, StepReport
from coterie.engine.distributed.payload import COMMAND
from coterie.engine.files.reader import read_workflow_text
from coterie.engine.model import StepSpec, WorkflowSpec
from coterie.engine.remote_step import main
from coterie_protocols.clock.ops import OUTPUT_CHARS_MAX

STEP_S_MAX = 90.0

ETL = """coterie: 1
inputs: {count: {type: integer, default: 3}}
variables: {unit: "it's ${{ this"}
steps:
  fetch:
    type: process
    function: etl:fetch
    kwargs: {count: "${{ inputs.count }}"}
    retry: {max_attempts: 2, base_delay: 0s}
  size:
    type: conditional
    needs: fetch
    branches: [{name: it's many, if: "steps.fetch.result[1]", then: [square]}, {name: few, then: [nothing]}]
  square: {type: map, needs: fetch, items: "${{ steps.fetch.result }}", step: {type: process, function: "etl:square"}}
  nothing: {type: shell, run: "true", if: vars.unit == 'no'}
  report: {type: process, function: "etl:report", needs: [square, nothing], args: [{$result: fetch}]}
  broken: {type: process, function: "etl:broken", continue_on_error: true}
outputs: {total: "${{ steps.report.result }}"}
"""

FUNCTIONS = """
import os
import time
from coterie.engine.context import current_context

def fetch(count):
    context = current_context()
    print("fetch", context.execution_id, context.attempt, context.retry_count, context.idempotency_key)
    if context.retry_count == 0:
        raise ConnectionError("refused: 100% ::of:: the time")
    return list(range(count))

def square(number):
    return number * number

def report(numbers):
    context = current_context()
    print("report", context.inputs, context.variables, context.dependencies(), context.step_data("square"))
    print(sorted(name for name in os.environ if name.startswith("GITHUB_")), os.environ.get("COTERIE_STEP"))
    return sum(context.step_data("square")) + sum(numbers)

def broken():
    raise ValueError("no good")

def large(kind):
    return {"chars": "x" * 16_383, "bytes": "😀" * 13_000, "fits": "x" * 16_382, "object": open(os.devnull, "w")}[kind]

def slow():
    try:
        print("sleeping", flush=True)
        time.sleep(60)
    finally:
        print("woken", flush=True)
"""


@dataclass(frozen=True, slots=True)
class StepOutcome:
    """The exit code, log lines and outputs of a finished step process."""

    code: int
    lines: Sequence[str]
    outputs: Mapping[str, str]

    def need(self) -> dict[str, Any]:
        """Return this result as an entry of the next job's `needs` context."""
        return {"result": "success" if self.code == 0 else "failure", "outputs": dict(self.outputs)}


class Job:
    """A harness that runs the steps of a workflow as a runner would."""

    def __init__(self, directory: Path, spec: WorkflowSpec, placement: Placement = "job") -> None:
        self.directory = directory
        self.checkout = directory / "it's a checkout"
        self.checkout.mkdir()
        (self.checkout / "etl.py").write_text(FUNCTIONS)
        (self.checkout / "coterie.py").write_text("raise RuntimeError('not the module that was meant')")
        (directory / "event.json").write_text(
            json.dumps(plan_distribution(spec, {}, placement=placement, source=True).payload)
        )

    def environment(self, step: str, needs: Mapping[str, Any], attempt: int = 1) -> dict[str, str]:
        (self.directory / "needs.json").write_text(json.dumps(needs))
        (self.directory / "output").write_text("")
        return {
            "PATH": os.environ["PATH"],
            "COTERIE_PYTHON": sys.executable,
            "COTERIE_STEP": step,
            "COTERIE_NEEDS_PATH": str(self.directory / "needs.json"),
            "COTERIE_RUN": "bafyrun",
            "COTERIE_ATTEMPT": str(attempt),
            "GITHUB_ACTOR": "ada",
            "GITHUB_EVENT_PATH": str(self.directory / "event.json"),
            "GITHUB_OUTPUT": str(self.directory / "output"),
            "RUNNER_TEMP": str(self.directory),
            "LC_ALL": "C",
        }

    def start(self, environment: Mapping[str, str]) -> "subprocess.Popen[str]":
        return subprocess.Popen(
            ["sh", "-c", COMMAND],
            env=environment,
            cwd=self.checkout,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            encoding="utf-8",
        )

    def run(self, step: str, needs: Mapping[str, Any] | None = None, attempt: int = 1) -> StepOutcome:
        return self.run_in_process(self.environment(step, needs or {}, attempt))

    def run_in_process(self, environment: Mapping[str, str]) -> StepOutcome:
        """Run the step in this process for speed. Functions and scripts still get their own processes."""
        out = io.TextIOWrapper(io.BytesIO(), encoding="ascii")
        with patch.dict(os.environ, environment, clear=True), chdir(self.checkout), redirect_stdout(out):
            code = main()
        out.seek(0)
        return StepOutcome(
            code, out.read().splitlines(), dict(parse_key_values((self.directory / "output").read_text()))
        )

    def wait(self, process: "subprocess.Popen[str]") -> StepOutcome:
        out, _ = process.communicate(timeout=STEP_S_MAX)
        assert "remote_step.py" not in out, out  # no internal traceback
        return StepOutcome(
            process.returncode, out.splitlines(), dict(parse_key_values((self.directory / "output").read_text()))
        )


@pytest.fixture
def etl(tmp_path: Path) -> Job:
    return Job(tmp_path, read_workflow_text(ETL, "etl.yml"))


COMPLETED: Mapping[str, Any] = {"result": "success", "outputs": {"state": "completed", "result": "[0, 1, 2]"}}
SKIPPED: Mapping[str, Any] = {"result": "skipped", "outputs": {}}


@pytest.mark.slow
def test_steps_pass_results_through_job_outputs(etl: Job) -> None:
    fetch = etl.run("fetch")
    assert (fetch.code, fetch.outputs) == (
        0,
        {"state": "completed", "arm": "", "result": "[0,1,2]", "error": "", "returns": ""},
    )
    assert fetch.lines[0] == "fetch bafyrun 1 0 bafyrun/fetch"
    assert fetch.lines[-1] == "fetch bafyrun 2 1 bafyrun/fetch"
    assert "ConnectionError: refused: 100% ::of:: the time" in fetch.lines
    assert (
        fetch.lines[-2]
        == "::warning::fetch: connection: refused: 100%25 ::of:: the time (attempt 1; retrying in 0.0 s)"
    )

    size = etl.run("size", {"fetch": fetch.need()})
    assert (size.code, size.outputs["arm"], json.loads(size.outputs["result"])) == (0, "it's many", "it's many")

    square = etl.run("square", {"fetch": fetch.need(), "size": size.need()})
    assert (square.code, square.outputs["result"], square.lines) == (0, "[0,1,4]", [])

    report = etl.run("report", {"square": square.need(), "nothing": SKIPPED, "fetch": fetch.need()})
    assert (report.code, report.outputs["result"]) == (0, "8")
    assert report.lines == [
        "report {'count': 3} {'unit': \"it's ${{ this\"} ('square', 'nothing') [0, 1, 4]",
        "['GITHUB_ACTOR', 'GITHUB_EVENT_PATH'] None",
    ]
    assert etl.run("outputs", {"report": report.need()}).outputs["result"] == '{"total":8}'


@pytest.mark.slow
def test_later_attempt_keeps_the_idempotency_key(etl: Job) -> None:
    repeated = etl.wait(etl.start(etl.environment("fetch", {}, attempt=2)))
    assert (repeated.code, repeated.outputs["result"]) == (0, "[0,1,2]")
    assert repeated.lines[0] == "fetch bafyrun 2 0 bafyrun/fetch"


def test_false_condition_reports_skipped(etl: Job) -> None:
    nothing = etl.run("nothing", {"size": COMPLETED})
    assert (nothing.code, nothing.outputs["state"], nothing.outputs["result"]) == (0, "skipped", "null")
    assert "its condition is false: vars.unit == 'no'" in nothing.lines[-1]
    report = etl.run("report", {"square": SKIPPED, "nothing": nothing.need(), "fetch": COMPLETED})
    assert (report.code, report.outputs["state"]) == (0, "skipped")


def test_failure_is_reported_with_its_class(etl: Job) -> None:
    broken = etl.run("broken")
    assert (broken.code, broken.outputs["state"], broken.outputs["result"]) == (1, "failed", "null")
    assert broken.outputs["error"] == "failure: no good"
    assert broken.lines[-1] == "::error title=Cause::failure: no good"
    assert "ValueError: no good" in broken.lines


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["fits", "chars", "bytes", "object"])
def test_oversized_or_unserializable_result_fails_in_a_schedule_of_the_first_format(tmp_path: Path, kind: str) -> None:
    config = {"function": "etl:large", "args": [kind]}
    job = Job(tmp_path, WorkflowSpec("w", steps=(StepSpec("large", "process", config=config),)))
    payload = json.loads((tmp_path / "event.json").read_text())["coterie"]
    stored = {"schema": "coterie.spread/1", "workflow": payload["workflow"], "inputs": {}}
    (tmp_path / "event.json").write_text(json.dumps({"coterie": stored}))
    outcome = job.run("large")
    match kind:
        case "fits":
            assert (outcome.code, len(outcome.outputs["result"])) == (0, OUTPUT_CHARS_MAX)
        case "object":
            assert outcome.code == 1
            assert "a TextIOWrapper cannot be stored" in outcome.outputs["error"]
        case _:
            assert (outcome.code, outcome.outputs["state"], outcome.outputs["result"]) == (1, "failed", "null")
            assert (
                f"job outputs are limited to {OUTPUT_CHARS_MAX} characters ({RESULT_BYTES_MAX} bytes)"
                in outcome.lines[-1]
            )
            assert "register the workflow again" in outcome.lines[-1]


@pytest.mark.slow
def test_sigterm_cancels_the_step(tmp_path: Path) -> None:
    job = Job(tmp_path, WorkflowSpec("w", steps=(StepSpec("slow", "process", config={"function": "etl:slow"}),)))
    process = job.start(job.environment("slow", {}))
    assert process.stdout is not None
    assert process.stdout.readline() == "sleeping\n"
    process.send_signal(signal.SIGTERM)
    outcome = job.wait(process)
    assert (outcome.code, outcome.outputs["state"]) == (143, "cancelled")


@pytest.mark.slow
def test_whole_workflow_logs_progress(tmp_path: Path) -> None:
    job = Job(tmp_path, read_workflow_text(ETL, "etl.yml"), "run")
    outcome = job.run("")
    assert (outcome.code, outcome.outputs["state"], outcome.outputs["result"]) == (0, "completed", '{"total":8}')
    text = "\n".join(outcome.lines)
    for line in (
        "[fetch] started",
        "[fetch] started, attempt 2",
        "[fetch] fetch bafyrun 2 1 bafyrun/fetch",
        "[nothing] skipped: branch 'few' of size was not chosen",
        "[square[2]] started",
        "::warning::broken: failure: no good",
    ):
        assert line in outcome.lines, text
    assert any(line.startswith("[report] completed in ") for line in outcome.lines)


def test_a_whole_workflow_that_fails(tmp_path: Path) -> None:
    spec = WorkflowSpec(
        "w",
        steps=(
            StepSpec("one", "shell", config={"run": "exit 3"}),
            StepSpec("two", "shell", ("one",), config={"run": "true"}),
        ),
        outputs={"x": "1"},
    )
    outcome = Job(tmp_path, spec, "run").run("")
    assert (outcome.code, outcome.outputs["state"]) == (1, "failed")
    assert outcome.lines[-1].startswith("::error title=Cause::one: the script ended with")
    assert "[two] skipped: one failed" in outcome.lines


def test_invalid_job_environment_exits_with_2(etl: Job) -> None:
    environment = etl.environment("fetch", {})
    for without, reported in (
        ("COTERIE_RUN", "environment variable COTERIE_RUN is not set"),
        ("GITHUB_EVENT_PATH", "environment variable GITHUB_EVENT_PATH is not set"),
    ):
        outcome = etl.run_in_process({name: value for name, value in environment.items() if name != without})
        assert (outcome.code, outcome.outputs) == (2, {})
        assert reported in outcome.lines[0]
    for changed, reported in (
        ({"COTERIE_STEP": "unheard"}, "has no step 'unheard'"),
        ({"COTERIE_STEP": "size"}, "the result of a dependency of this step is missing"),
        ({"GITHUB_EVENT_PATH": "/nonexistent"}, "cannot read"),
    ):
        outcome = etl.run_in_process({**environment, **changed})
        assert outcome.code == 2
        assert reported in outcome.lines[0]


def test_outputs_are_read_as_they_were_written(tmp_path: Path) -> None:
    ended = StepReport("failed", "a=b<<c", '"x"', "one\ntwo\nend-\n" + "é" * 2000)
    ended.write(tmp_path / "output")
    read = dict(parse_key_values((tmp_path / "output").read_text()))
    assert read == {"state": "failed", "arm": "a=b<<c", "result": '"x"', "error": ended.error[:1000]}


@pytest.mark.parametrize("step", ["{type: shell, run: 'cat line; exit 1'}", "{type: process, function: 'dump:dump'}"])
def test_long_lines_and_errors_keep_secrets_whole_for_the_runner(tmp_path: Path, step: str) -> None:
    secret = "^" + "7~" * 25 + "^"
    job = Job(tmp_path, read_workflow_text(f"coterie: 1\nsteps:\n  dump: {step}", "dump.yml"))
    (job.checkout / "line").write_text(f"{secret}," * 3000)
    (job.checkout / "dump.py").write_text("def dump():\n    raise ValueError(open('line').read())")
    outcome = job.run_in_process({**job.environment("dump", {}), "TOKEN": secret})
    text = "\n".join((*outcome.lines, outcome.outputs["error"]))
    assert text.count(secret) > 10
    assert text.count("7~") == 25 * text.count(secret)
