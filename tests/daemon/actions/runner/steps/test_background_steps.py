"""Tests waiting for and cancelling background steps, and that cancellation lets cleanup code run."""

from pathlib import Path
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from coterie.actions.runner.jobs.cancellation import Cancellation, Timeouts
from coterie.actions.runner.steps.background_steps import BackgroundSteps
from coterie.actions.runner.steps.step_use import JobStepFailed, StepStopped
from support.runner_harness import RunnerHarness, make_single_job_workflow


@pytest.fixture
def harness(tmp_path: Path) -> RunnerHarness:
    return RunnerHarness(tmp_path)


async def test_outputs_become_visible_after_wait(harness: RunnerHarness) -> None:
    steps = """
- id: server
  background: true
  run: |
    until test -e asked; do sleep 0.01; done
    echo "answer=42" >>$GITHUB_OUTPUT
    echo "FROM=server" >>$GITHUB_ENV
- id: other
  background: true
  run: until test -e asked; do sleep 0.01; done
- run: echo "before [${{ steps.server.outputs.answer }}] [${{ steps.server.outcome }}]"; touch asked
- wait: [server, other]
- run: echo "after [${{ steps.server.outputs.answer }}] [${{ steps.server.outcome }}] $FROM"
"""
    result = await harness.run_steps(steps)
    assert result.status == "success", harness.log.text
    lines = [line for line in harness.log.lines if line.startswith(("before", "after"))]
    assert lines == ["before [] []", "after [42] [success] server"]


async def test_failure_takes_effect_at_wait(harness: RunnerHarness) -> None:
    steps = """
- {id: bad, background: true, run: exit 3}
- run: echo still
- wait-all:
- run: echo not this
- {run: "echo ${{ steps.bad.conclusion }}", if: failure()}
"""
    result = await harness.run_steps(steps)
    assert (result.status, result.reason) == (
        "failure",
        "step 'Wait for all background steps': background steps failed: 'bad'",
    )
    assert {"still", "failure"} <= set(harness.log.lines)
    assert "not this" not in harness.log.lines


async def test_cancelled_step_does_not_fail_the_job(harness: RunnerHarness) -> None:
    steps = """
- {id: server, background: true, run: "trap 'echo interrupted; exit 0' INT; touch up; while :; do sleep 0.01; done"}
- run: until test -e up; do sleep 0.01; done
- cancel: server
- run: echo then ${{ steps.server.outcome }}
"""
    result = await harness.run_steps(steps)
    assert result.status == "success", harness.log.text
    assert {"interrupted", "then cancelled"} <= set(harness.log.lines)


async def test_job_waits_for_remaining_background_steps(harness: RunnerHarness) -> None:
    result = await harness.run_steps("- {background: true, run: sleep 0.2; echo done; exit 1}\n- run: echo main")
    assert result.status == "failure"
    assert harness.log.lines.index("main") < harness.log.lines.index("done")


@pytest.mark.slow
async def test_job_timeout_stops_background_steps(harness: RunnerHarness) -> None:
    steps = "- {background: true, run: sleep 1000}\n- run: sleep 1000\n- run: echo cleanup\n  if: always()"
    result = await harness.run(harness.make_task(make_single_job_workflow(steps, job="timeout-minutes: 0.01")))
    assert result.status == "cancelled"
    assert "cleanup" in harness.log.lines


async def test_waiting_for_a_cancelled_step_is_not_a_failure() -> None:
    async with trio.open_nursery() as nursery:
        steps = BackgroundSteps(nursery)
        for conclusion in ("cancelled", "failure"):
            use = Mock(conclusion=conclusion, title=conclusion)
            use.step.id = conclusion
            await steps.start(use, trio.lowlevel.checkpoint)
        with pytest.raises(JobStepFailed, match=r"failed: 'failure'$"):
            await steps.wait()
        with pytest.raises(StepStopped):
            await steps.wait(["cancelled"])


async def test_cancellation_interrupts_only_the_interruptible_block(autojump_clock: trio.testing.MockClock) -> None:
    cancellation, messages = Cancellation(), list[str]()
    async with trio.open_nursery() as nursery:

        @nursery.start_soon
        async def _() -> None:
            with cancellation.interruptible() as scope:
                await trio.sleep(100)
            assert scope.cancelled_caught
            await trio.sleep(1)
            messages.append("last words")

        await trio.sleep(5)
        cancellation.request("enough of it")
        cancellation.request("again")
    assert (cancellation.reason, messages) == ("enough of it", ["last words"])
    with cancellation.interruptible() as scope:
        await trio.sleep(100)
    assert scope.cancelled_caught
    assert trio.current_time() < 50


async def test_timeout_does_not_count_suspended_time(autojump_clock: trio.testing.MockClock) -> None:
    timeouts = Timeouts()
    with timeouts.limit(3) as scope:
        await trio.sleep(1)
        with timeouts.suspend():
            with timeouts.suspend():
                await trio.sleep(20)
            await trio.sleep(30)
        await trio.sleep(100)
    assert scope.cancelled_caught
    assert trio.current_time() == 53


@pytest.mark.parametrize("cancels_nursery", [False, True])
async def test_start_returns_if_the_step_is_cancelled_before_it_runs(
    autojump_clock: trio.testing.MockClock, cancels_nursery: bool
) -> None:
    use = Mock()
    use.step.id = "server"
    with trio.fail_after(1):
        async with trio.open_nursery() as nursery:
            steps = BackgroundSteps(nursery)
            original = nursery.start_soon

            def cancel_and_start(*arguments):
                (nursery.cancel_scope if cancels_nursery else arguments[1].scope).cancel()
                original(*arguments)

            nursery.start_soon = cancel_and_start
            with trio.fail_after(1) as scope:
                scope.shield = True
                await steps.start(use, trio.sleep_forever)
                await steps.stop("server")
