"""Tests that jobs with real shells behave as on GitHub: conditions, environments, outputs and timeouts."""

import os
from pathlib import Path

import pytest
import trio

from coterie.actions.runner.jobs.runner_settings import JobLimits, RunnerSettings
from coterie.actions.runner.steps import script_step
from coterie.sandbox.isolation.failure_hints import build_failure_hints
from coterie.sandbox.isolation.isolation import Confinement
from coterie.system.apparmor import LAUNCHER_DIR
from coterie_protocols.effects import LargeOutputRef, NeedResult
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.tasks.step_records import Annotation, decode_steps_untrusted
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow


@pytest.fixture
def harness(tmp_path: Path) -> RunnerHarness:
    return RunnerHarness(tmp_path)


async def test_simple_job_succeeds(harness: RunnerHarness) -> None:
    result = await harness.run_steps("- run: echo hello")
    assert (result.status, result.reason) == ("success", "")
    assert result.started_ms <= result.ended_ms
    assert harness.reports == [None, "Run echo hello"]
    group = harness.log.lines.index("##[group]Run echo hello")
    assert harness.log.lines[group + 1] == "echo hello"
    assert harness.log.lines[group + 2].endswith("/bash -e {0}")
    assert harness.log.lines[group + 3 : group + 5] == ["##[endgroup]", "hello"]


async def test_failing_step_fails_the_job_and_skips_later_steps(harness: RunnerHarness) -> None:
    result = await harness.run_steps(
        """
- run: exit 7
- run: echo not this
- run: echo but this ${{ job.status }}
  if: failure()
- run: echo and that
  if: always()
- run: echo never
  if: cancelled()
"""
    )
    assert (result.status, result.reason) == ("failure", "step 'Run exit 7': Process completed with exit code 7.")
    assert "##[error]Process completed with exit code 7." in harness.log.lines
    assert "but this failure" in harness.log.lines
    assert "and that" in harness.log.lines
    assert "not this" not in harness.log.text.replace("echo not this", "")
    assert "never" not in harness.log.lines


async def test_reports_termination_by_signal(harness: RunnerHarness) -> None:
    result = await harness.run_steps("- run: kill -SEGV $$")
    assert result.reason == "step 'Run kill -SEGV $$': Process terminated by signal 11 (SIGSEGV)."
    result = await harness.run_steps("- run: kill -35 $$")
    assert result.reason == "step 'Run kill -35 $$': Process terminated by signal 35."


async def test_outcome_and_conclusion(harness: RunnerHarness) -> None:
    job = """
outputs:
  a: ${{ steps.a.outcome }} ${{ steps.a.conclusion }} ${{ steps.a.outputs.left }}
  b: ${{ steps.b.outcome }} ${{ steps.b.conclusion }}
  c: ${{ steps.missing.outputs.x }}
"""
    steps = """
- id: a
  continue-on-error: ${{ 1 == 1 }}
  run: echo left=over >>$GITHUB_OUTPUT; exit 1
- id: b
  if: steps.a.outcome == 'success'
  run: exit 1
"""
    result = await harness.run(harness.make_task(make_single_job_workflow(steps, job=job)))
    assert result.status == "success"
    assert result.outputs == {"a": "failure success over", "b": "skipped skipped"}
    assert any("steps.a.outcome is 'failure'" in line for line in harness.log.lines)


async def test_env_at_three_levels_and_from_files(harness: RunnerHarness) -> None:
    steps = """
- run: |
    echo $A $B $C
    echo "B=file" >>$GITHUB_ENV
    echo "A=file" >>$GITHUB_ENV
    echo "now $B"
  env: {C: step, A: "${{ env.A }}+step"}
- run: echo $A $B [$C] ${{ env.A }} [${{ env.HOME }}]
  env: {B: "${{ env.B }}+step"}
- run: echo "CI is $CI, home is $HOME" && test "$HOME" != /root
  env: {CI: mine}
"""
    workflow = make_single_job_workflow(steps, head="env: {A: file0, B: top}", job="env: {B: job}")
    result = await harness.run(harness.make_task(workflow))
    assert result.status == "success", harness.log.text
    assert "file0+step job step" in harness.log.lines
    assert "now job" in harness.log.lines
    assert "file file+step [] file []" in harness.log.lines
    assert any(line.startswith("CI is mine, home is ") for line in harness.log.lines)


async def test_github_path_applies_to_later_steps(harness: RunnerHarness) -> None:
    result = await harness.run_steps(
        """
- run: |
    mkdir one two
    for d in one two; do
      printf '#!/bin/sh\\necho from %s\\n' $d >$d/tool
      chmod +x $d/tool
      echo $PWD/$d >>$GITHUB_PATH
    done
    ! command -v tool
- run: tool
"""
    )
    assert result.status == "success", harness.log.text
    assert "from two" in harness.log.lines


async def test_oversized_path_fails_with_an_explanation(harness: RunnerHarness) -> None:
    result = await harness.run_steps("- run: seq -f /opt/%.0f 100000 >>$GITHUB_PATH\n- run: echo never")
    assert result.status == "failure"
    assert "add fewer entries to GITHUB_PATH" in result.reason


async def test_shell_lookup_does_not_block_the_event_loop(
    harness: RunnerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    on_event_loop: list[bool] = []
    access = os.access

    def record_access(path: str, mode: int) -> bool:
        if Path(path).parent != LAUNCHER_DIR:  # a job cannot make that directory slow
            on_event_loop.append(trio.lowlevel.in_trio_run())
        return access(path, mode)

    monkeypatch.setattr(script_step.os, "access", record_access)
    result = await harness.run_steps("- run: echo /opt/none >>$GITHUB_PATH\n- run: echo hello")
    assert result.status == "success", harness.log.text
    assert on_event_loop
    assert not any(on_event_loop)


@pytest.mark.usefixtures("python_command")
async def test_shells(harness: RunnerHarness) -> None:
    result = await harness.run_steps(
        """
- run: "false | true; echo default survives a broken pipe; [ -n \\"$BASH\\" ]"
- run: echo "$BASH_VERSION" | grep -q . && [[ x == x ]]
  shell: bash
- run: "! echo ${BASH_VERSION-none} | grep -v none"
  shell: sh
- run: |
    import sys
    print("python", sys.argv[0].endswith(".py"))
  shell: python
- run: custom content
  shell: cat {0}
- id: pipefail
  continue-on-error: true
  shell: bash
  run: false | true
- run: test ${{ steps.pipefail.outcome }} = failure
"""
    )
    assert result.status == "success", harness.log.text
    assert "python True" in harness.log.lines
    assert harness.log.lines.count("custom content") == 2


@pytest.mark.parametrize(
    ("step", "reason"),
    [
        ("shell: nosuchshell {0}\n  run: x", "exit code 127"),
        ("shell: bash -c\n  run: x", "a format string containing '{0}'"),
        ("working-directory: missing\n  run: x", "/missing'. No such file or directory"),
        ("run: x\n  if: fromJSON('{')", "Error parsing JSON"),
        ("run: echo ${{ fromJSON('{') }}", "Error parsing JSON"),
        ("run: echo nonsense >>$GITHUB_ENV", "Invalid format 'nonsense'"),
        ("run: echo '::set-env name=a::b'", "The `set-env` command is disabled"),
        ("uses: actions/checkout@v4", "without a source tree"),
    ],
)
async def test_invalid_step_fails_with_a_reason(harness: RunnerHarness, step: str, reason: str) -> None:
    result = await harness.run_steps(f"- {step}\n- run: echo cleanup\n  if: always()")
    assert result.status == "failure"
    assert reason in result.reason
    assert "cleanup" in harness.log.lines
    assert any(line.startswith("##[error]") and reason in line for line in harness.log.lines)


async def test_reports_a_missing_shell_by_name(harness: RunnerHarness) -> None:
    await harness.run_steps("- {run: x, shell: 'nosuchshell {0}'}")
    assert "##[error]nosuchshell: command not found" in harness.log.lines


async def test_working_directories(harness: RunnerHarness) -> None:
    steps = """
- run: mkdir -p job step && pwd
  working-directory: .
- run: pwd
- run: pwd
  working-directory: ${{ github.workspace }}/step
- run: pwd
  working-directory: /
"""
    await harness.run(
        harness.make_task(make_single_job_workflow(steps, job="defaults: {run: {working-directory: job}}"))
    )
    directories = [line for line in harness.log.lines if line.startswith("/")]
    assert [Path(directory).name for directory in directories] == ["workspace", "job", "step", ""]


async def test_step_timeout_fails_the_step(harness: RunnerHarness) -> None:
    result = await harness.run_steps(
        """
- run: trap 'echo interrupted; exit 0' INT; sleep 1000
  name: Slow
  timeout-minutes: 0.005
- run: echo after ${{ job.status }}
  if: always()
"""
    )
    assert (result.status, result.reason) == (
        "failure",
        "step 'Slow': The action 'Slow' has timed out after 0.005 minutes.",
    )
    assert "interrupted" in harness.log.lines
    assert "after failure" in harness.log.lines


async def test_job_timeout_cancels_the_job_and_runs_cleanup(harness: RunnerHarness) -> None:
    steps = """
- run: sleep 1000
  id: slow
- run: echo not this
- run: echo cleanup ${{ job.status }} ${{ steps.slow.outcome }}
  if: always()
- run: echo too
  if: cancelled()
- run: echo never
  if: failure()
"""
    result = await harness.run(harness.make_task(make_single_job_workflow(steps, job="timeout-minutes: 0.005")))
    assert (result.status, result.reason) == ("cancelled", "the job timed out after 0.005 minutes")
    assert "cleanup cancelled cancelled" in harness.log.lines
    assert "too" in harness.log.lines
    assert "never" not in harness.log.lines


@pytest.mark.slow
async def test_cleanup_after_a_timeout_is_bounded(tmp_path: Path) -> None:
    limits = JobLimits(job_minutes=0.005, cancelled_s=0.3)
    harness = RunnerHarness(tmp_path, RunnerSettings(env={"PATH": "/usr/bin:/bin"}, grace=SHORT_GRACE, limits=limits))
    result = await harness.run_steps(
        "- run: sleep 1000\n- run: sleep 1000\n  if: always()\n- run: echo no\n  if: always()"
    )
    assert result.status == "cancelled"
    assert "no" not in harness.log.lines
    assert "##[error]The remaining steps did not finish within 0 s of the cancellation." in harness.log.lines


async def test_contexts(harness: RunnerHarness) -> None:
    workflow = """
on: push
jobs:
  it:
    name: test ${{ matrix.os }}
    runs-on: any
    needs: []
    strategy:
      matrix: {os: [linux], version: [3.12]}
    steps:
      - run: |
          echo "1 ${{ github.sha }} ${{ github.ref_name }} ${{ github.event_name }} ${{ github.job }}"
          echo "2 ${{ matrix.os }} ${{ matrix.version }} ${{ strategy.job-total }} ${{ strategy.fail-fast }}"
          echo "3 ${{ runner.os }} ${{ runner.name }} ${{ inputs.flag }} ${{ inputs.flag == true }}"
          echo "4 ${{ github.event.number }} ${{ github.run_attempt }} ${{ github.repository_owner }}"
          echo "5 $(cat $GITHUB_EVENT_PATH)"
          test "$GITHUB_WORKSPACE" = "$PWD" && test "$RUNNER_TEMP" = "$TMPDIR" && test -d "$RUNNER_TOOL_CACHE"
          echo "6 $GITHUB_ACTIONS $CI $GITHUB_SHA $GITHUB_REF $GITHUB_REPOSITORY $GITHUB_JOB $RUNNER_OS $GITHUB_ACTION"
          echo "8 ${{ job.workflow_repository }} ${{ job.workflow_file_path }} [$RUNNER_DEBUG]"
          echo "9 $GITHUB_WORKFLOW_REF $GITHUB_WORKFLOW_SHA $GITHUB_REF_PROTECTED $GITHUB_RETENTION_DAYS"
          echo "7 $COTERIE_RUN|$COTERIE_TASK|$COTERIE_ATTEMPT|$COTERIE_TOKEN|$COTERIE_IDEMPOTENCY_KEY"
"""
    result = await harness.run(harness.make_task(workflow, inputs={"flag": True}, payload={"number": 42}, attempt=2))
    assert result.status == "success", harness.log.text
    sha = "a" * 40
    assert [line for line in harness.log.lines if line[:1].isdigit() and line[1:2] == " "] == [
        f"1 {sha} main push it",
        "2 linux 3.12 1 true",
        "3 Linux here true true",
        "4 42 2 me",
        '5 {"number": 42}',
        f"6 true true {sha} refs/heads/main me/it it Linux __run",
        "8 me/it test.yml []",
        f"9 me/it/test.yml@refs/heads/main {sha} false 0",
        "7 bafyreirun|it (linux, 3.12)|2|2:bafyreiclaim|bafyreirun/it (linux, 3.12)",
    ]


async def test_needs_and_job_conditions(harness: RunnerHarness) -> None:
    workflow = """
on: push
jobs:
  a: {runs-on: any, steps: [{run: "true"}]}
  b:
    needs: a
    runs-on: any
    if: needs.a.outputs.go == 'yes'
    steps: [{run: "echo got ${{ needs.a.outputs.go }} ${{ needs.a.result }}"}]
"""
    enabled = harness.make_task(workflow, "b", needs={"a": NeedResult("success", {"go": "yes"})})
    assert (await harness.run(enabled)).status == "success"
    assert "got yes success" in harness.log.lines

    disabled = harness.make_task(workflow, "b", needs={"a": NeedResult("success", {"go": "no"})})
    result = await harness.run(disabled)
    assert result.status == "skipped"
    assert result.reason == (
        "the condition success() && (needs.a.outputs.go == 'yes') is false"
        " (success() is true, needs.a.outputs.go is 'no')"
    )

    failed = harness.make_task(workflow, "b", needs={"a": NeedResult("failure", {"go": "yes"})})
    assert (await harness.run(failed)).status == "skipped"


@pytest.mark.parametrize(
    ("condition", "need", "ancestor", "runs"),
    [
        ("always()", "failure", "failure", True),
        ("failure()", "failure", "success", True),
        ("failure()", "skipped", "failure", True),
        ("failure()", "success", "success", False),
        ("success()", "success", "failure", False),
        ("success('b')", "success", "failure", True),
        ("!cancelled()", "failure", "success", True),
        ("cancelled()", "cancelled", "success", False),
        ("success() || needs.b.result == 'skipped'", "skipped", "success", True),
    ],
)
async def test_status_functions_of_jobs(
    harness: RunnerHarness, condition: str, need: str, ancestor: str, runs: bool
) -> None:
    workflow = f"""
on: push
jobs:
  a: {{runs-on: any, steps: [{{run: "true"}}]}}
  b: {{needs: a, runs-on: any, steps: [{{run: "true"}}]}}
  c: {{needs: b, runs-on: any, if: "{condition}", steps: [{{run: "true"}}]}}
"""
    needs = {"b": NeedResult(need, {})}
    task = harness.make_task(workflow, "c", needs=needs, ancestors={"a": ancestor, "b": need})
    assert (await harness.run(task)).status == ("success" if runs else "skipped")


async def test_masked_values_never_reach_the_log(harness: RunnerHarness) -> None:
    job = "outputs: {leak: '${{ steps.s.outputs.leak }}', fine: ok}"
    steps = """
- id: s
  run: |
    echo "::add-mask::hunter22"
    echo "the password is hunter22"
    echo "leak=hunter22" >>$GITHUB_OUTPUT
- run: echo ${{ steps.s.outputs.leak }}
  name: Use ${{ steps.s.outputs.leak }}
"""
    result = await harness.run(harness.make_task(make_single_job_workflow(steps, job=job)))
    after = harness.log.text.partition("##[group]Run ")[2].partition("##[endgroup]")[2]
    assert "hunter22" not in after
    assert "the password is ***" in harness.log.lines
    assert harness.reported_steps[1] == "Use ***"
    assert result.outputs == {"fine": "ok"}
    assert "##[warning]Skip output 'leak' since it may contain secret." in harness.log.lines
    assert result.steps is not None
    (record,) = decode_steps_untrusted(harness.blobs.get_path(result.steps).read_bytes())
    assert record.steps[-1].annotations == (Annotation("warning", "Skip output 'leak' since it may contain secret."),)


@pytest.mark.slow
async def test_supports_outputs_up_to_the_github_limit(harness: RunnerHarness) -> None:
    job = "outputs: {big: '${{ steps.s.outputs.big }}'}"
    steps = "- id: s\n  run: echo big=$(head -c 1000000 /dev/zero | tr '\\0' x) >>$GITHUB_OUTPUT"
    workflow = make_single_job_workflow(steps, job=job)
    workflow += "\n  next:\n    needs: it\n    runs-on: any\n    steps:\n"
    workflow += "      - run: echo ${{ needs.it.outputs.big }} | wc -c"
    result = await harness.run(harness.make_task(workflow, "it"))
    assert result.status == "success", result.reason
    assert result.steps is not None
    assert len(result.outputs["big"]) < 100
    # The dependent job runs on another machine.
    needs = {"it": NeedResult("success", result.outputs, {"big": LargeOutputRef(result.steps, "it", PeerId("p"))})}
    await harness.run(harness.make_task(workflow, "next", needs=needs))
    assert "1000001" in harness.log.lines
    # All jobs run on one machine.
    await harness.run(harness.make_task(workflow, placement="run"))
    assert "next | 1000001" in harness.log.lines
    result = await harness.run(harness.make_task(workflow.replace("1000000", "1200000"), placement="run"))
    assert "it: the outputs have 1200000 characters; the limit is 1048576" in result.reason


async def test_continue_on_error_expression_turns_failure_into_success(harness: RunnerHarness) -> None:
    workflow = """
on: push
jobs:
  a: {runs-on: any, steps: [{run: "true"}]}
  b: {needs: a, runs-on: any, continue-on-error: "${{ needs.a.result == 'success' }}", steps: [{run: exit 1}]}
"""
    result = await harness.run(harness.make_task(workflow, "b", needs={"a": NeedResult("success", {})}))
    assert result.status == "success"
    assert result.reason.startswith("failure allowed by continue-on-error: step 'Run exit 1'")


async def test_empty_image_means_no_container(harness: RunnerHarness) -> None:
    job = 'container: ${{ matrix.image }}\nservices: {db: {image: "${{ matrix.image }}"}}'
    result = await harness.run(harness.make_task(make_single_job_workflow("- run: echo ran", job=job)))
    assert result.status == "success", harness.log.text


@pytest.mark.usefixtures("python_command")
async def test_port_conflict_on_a_shared_network_gets_a_hint(harness: RunnerHarness) -> None:
    listen = "import socket; a, b = socket.socket(), socket.socket(); a.bind(('127.0.0.1', 0)); b.bind(a.getsockname())"
    result = await harness.run_steps(f"""- run: {listen}\n  shell: python""")
    assert result.status == "failure"
    assert "give each job a private network" in result.reason


async def test_script_from_another_workspace_gets_a_hint(harness: RunnerHarness) -> None:
    result = await harness.run_steps("- run: echo '#!/work/2/.venv/bin/python' >tool; chmod +x tool; ./tool")
    assert "Add `${{ github.workspace }}` to the cache key" in result.reason


def test_docker_hint_says_what_the_job_engine_lacks() -> None:
    confinement = Confinement(level="bwrap", slirp_program="slirp4netns")
    assert build_failure_hints(confinement) == {}
    (explanation,) = set(build_failure_hints(confinement, "apt install crun").values())
    assert "apt install crun" in explanation


@pytest.mark.parametrize(("script", "is_hinted"), [("cat scrape.py", True), ("touch a; false", False), ("true", False)])
async def test_a_failure_in_an_empty_workspace_names_the_checkout(harness: RunnerHarness, script, is_hinted) -> None:
    await harness.run(harness.make_task(make_single_job_workflow(f"- run: '{script}'")))
    assert ("actions/checkout" in harness.log.text) == is_hinted
