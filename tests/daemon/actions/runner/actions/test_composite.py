"""Tests that composite actions behave as on GitHub: scopes, environments, status and outputs."""

from pathlib import Path

import pytest

from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow


@pytest.fixture
def harness(tmp_path: Path) -> RunnerHarness:
    return RunnerHarness(tmp_path)


GREET = {
    "greet/action.yml": """
inputs:
  who: {default: "${{ github.job }}"}
  loud: {default: false}
  old: {deprecationMessage: use who}
outputs:
  said: {value: "${{ steps.say.outputs.said }}"}
runs:
  using: composite
  steps:
    - id: say
      shell: bash
      run: |
        echo "said=hello ${{ inputs.who }}" >>$GITHUB_OUTPUT
        echo "loud ${{ inputs.loud }} ${{ inputs.loud == 'false' }} [$INPUT_WHO] $PWD"
        test "$GITHUB_ACTION_PATH" = "${{ github.action_path }}" && test -e $GITHUB_ACTION_PATH/action.yml
    - run: exit ${{ inputs.who == 'invalid' && 3 || 0 }}
      shell: sh
    - run: echo "after ${{ steps.say.outcome }}"
      shell: bash
"""
}


async def test_inputs_and_outputs(harness: RunnerHarness) -> None:
    steps = """
- id: one
  uses: ./greet
- id: two
  uses: ./greet
  with: {WHO: "${{ steps.one.outputs.said }}", loud: true}
- run: "[${{ steps.two.outputs.said }}] [${{ steps.say.outputs.said }}]"
- uses: ./greet
  with: {old: 1, unknown: 2}
"""
    # The job's defaults do not apply inside actions.
    result = await harness.run_with_files(GREET, steps, job="defaults: {run: {working-directory: /, shell: 'cat {0}'}}")
    assert result.status == "success", harness.log.text
    assert "[hello hello it] []" in harness.log.lines
    assert sum(line.startswith("loud false true []") for line in harness.log.lines) == 2
    assert "##[warning]Input 'old' has been deprecated with message: use who" in harness.log.lines
    assert "##[warning]Unexpected input(s) 'unknown', valid inputs are ['who', 'loud', 'old']" in harness.log.lines


async def test_outputs_are_set_after_a_failure(harness: RunnerHarness) -> None:
    steps = """
- id: it
  uses: ./greet
  with: {who: invalid}
  continue-on-error: true
- run: echo "${{ steps.it.outcome }} ${{ steps.it.conclusion }} ${{ steps.it.outputs.said }}"
- uses: ./greet
  with: {who: invalid}
"""
    result = await harness.run_with_files(GREET, steps)
    assert "failure success hello invalid" in harness.log.lines
    assert "after success" not in harness.log.lines
    assert (result.status, result.reason) == (
        "failure",
        "step 'Run ./greet': step 'Run exit 3': Process completed with exit code 3.",
    )
    assert harness.log.lines.count("##[error]Process completed with exit code 3.") == 2


async def test_status_functions_use_the_action_status(harness: RunnerHarness) -> None:
    inner = {
        "inner/action.yml": """
runs:
  using: composite
  steps:
    - {run: "echo started ${{ github.action_status }} ${{ job.status }}", shell: bash}
    - {run: exit 1, shell: bash, continue-on-error: true}
    - {run: echo still, shell: bash}
    - {run: exit 1, shell: bash}
    - {run: echo not this, shell: bash}
    - {run: echo but this, shell: bash, if: failure()}
    - {run: echo and that, shell: bash, if: always()}
    - {run: echo never, shell: bash, if: cancelled()}
"""
    }
    result = await harness.run_with_files(inner, "- run: exit 1\n- uses: ./inner\n  if: always()")
    assert result.status == "failure"
    messages = ["started success failure", "still", "not this", "but this", "and that", "never"]
    assert [line for line in harness.log.lines if line in messages] == [
        messages[0],
        messages[1],
        messages[3],
        messages[4],
    ]


async def test_environment_variable_precedence(harness: RunnerHarness) -> None:
    inner = {
        "inner/action.yml": """
runs:
  using: composite
  steps:
    - run: |
        echo "1 $A $B $C ${{ env.A }}"
        echo "A=file" >>$GITHUB_ENV
        echo "D=file" >>$GITHUB_ENV
        mkdir -p bin && printf '#!/bin/sh\\necho from the tool' >bin/tool && chmod +x bin/tool
        echo "$PWD/bin" >>$GITHUB_PATH
      shell: bash
      env: {C: inner}
    - run: "echo \\"2 $A $B $C $D\\"; tool"
      shell: bash
"""
    }
    steps = """
- uses: ./inner
  env: {A: step}
- run: echo "3 $A $B $C $D"; tool
"""
    result = await harness.run_with_files(inner, steps, job="env: {A: job, B: job, C: job}")
    assert result.status == "success", harness.log.text
    assert [line for line in harness.log.lines if line[:2] in ("1 ", "2 ", "3 ")] == [
        "1 step job inner step",
        "2 step job job file",  # The calling step's env takes precedence over GITHUB_ENV.
        "3 file job job file",
    ]
    assert harness.log.lines.count("from the tool") == 2


async def test_nesting_depth_is_limited(harness: RunnerHarness) -> None:
    files = {"again/action.yml": "runs: {using: composite, steps: [{uses: ./again}]}"}
    result = await harness.run_with_files(files, "- uses: ./again")
    assert result.status == "failure"
    assert result.reason.endswith("Composite action depth exceeded max depth 9")


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("runs: {using: composite}", "./it/action.yml:1:7: Required property is missing: steps"),
        ("runs: {using: composite, steps: [{run: x}]}", "1:34: Required property is missing: shell"),
        (
            "runs: {using: composite, steps: [{run: '${{ secrets.x }}', shell: sh}]}",
            "Unrecognized named-value: 'secrets'",
        ),
        ("runs: {using: node8, main: x}", "1:15: 'using: node8' is not supported"),
        ("name: x", "1:1: Required property is missing: runs"),
    ],
)
async def test_invalid_action_fails_its_step(harness: RunnerHarness, text: str, problem: str) -> None:
    result = await harness.run_with_files({"it/action.yml": text}, "- uses: ./it\n- run: echo cleanup\n  if: always()")
    assert result.status == "failure"
    assert problem in result.reason
    assert "cleanup" in harness.log.lines


async def test_missing_local_action_fails(harness: RunnerHarness) -> None:
    result = await harness.run_steps("- uses: ./nowhere")
    assert "Can't find 'action.yml', 'action.yaml' or 'Dockerfile' under" in result.reason
    assert "Did you forget to run actions/checkout before running your local action?" in result.reason


async def test_symlink_or_fifo_is_not_read_as_an_action_file(harness: RunnerHarness) -> None:
    secret = harness.directory / "secret"
    secret.write_text("private key")
    make = f"- run: mkdir it && ln -s {secret} it/action.yml && mkfifo action.yml"
    result = await harness.run_steps(f"{make}\n- uses: ./it\n- uses: ./\n  if: always()")
    assert "Can't find 'action.yml'" in result.reason
    assert "private" not in harness.log.text


@pytest.mark.slow
async def test_step_timeout_stops_the_inner_step(harness: RunnerHarness) -> None:
    inner = {"slow/action.yml": "runs: {using: composite, steps: [{run: sleep 1000, shell: bash}]}"}
    result = await harness.run_with_files(inner, "- uses: ./slow\n  name: Slow\n  timeout-minutes: 0.005")
    assert result.reason == "step 'Slow': The action 'Slow' has timed out after 0.005 minutes."


@pytest.mark.slow
async def test_cancelled_job_runs_inner_always_steps(tmp_path: Path) -> None:
    (tmp_path / "it").mkdir()
    (tmp_path / "it" / "action.yml").write_text(
        """
runs:
  using: composite
  steps:
    - {run: sleep 1000, shell: bash}
    - {run: echo not this, shell: bash}
    - {run: echo cleanup, shell: bash, if: always()}
"""
    )
    # The action is resolved before the timeout starts, so its first step is running when the timeout expires.
    sources = ActionSources({"me/it@v1": tmp_path / "it"})
    harness = RunnerHarness(
        tmp_path / "harness", RunnerSettings(env=filter_environment({}), grace=SHORT_GRACE, actions=sources)
    )
    steps = "- uses: me/it@v1\n  id: it\n- run: echo ${{ steps.it.outcome }}\n  if: cancelled()"
    result = await harness.run(harness.make_task(make_single_job_workflow(steps, job="timeout-minutes: 0.01")))
    assert result.status == "cancelled"
    assert "cleanup" in harness.log.lines
    assert "cancelled" in harness.log.lines
    assert "not this" not in harness.log.lines


@pytest.mark.slow
async def test_running_always_step_survives_job_cancellation(harness: RunnerHarness) -> None:
    steps = "- run: sleep 1.5; echo to its end\n  if: always()\n- run: echo not this"
    result = await harness.run(harness.make_task(make_single_job_workflow(steps, job="timeout-minutes: 0.005")))
    assert result.status == "cancelled"
    assert "to its end" in harness.log.lines
    assert "not this" not in harness.log.lines
