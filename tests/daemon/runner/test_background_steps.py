"""Background steps are waited for and stopped, and a cancellation lets what must be done at the end be done."""

from pathlib import Path

import pytest
import trio

from coterie.runner.jobs.cancellation import Cancellation
from support.runner_harness import RunnerHarness, make_single_job_workflow


@pytest.fixture
def bench(tmp_path: Path) -> RunnerHarness:
    return RunnerHarness(tmp_path)


async def test_others_go_on_and_see_the_outputs_after_waiting(bench: RunnerHarness) -> None:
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
    result = await bench.run_steps(steps)
    assert result.status == "success", bench.log.text
    said = [line for line in bench.log.lines if line.startswith(("before", "after"))]
    assert said == ["before [] []", "after [42] [success] server"]


async def test_a_failure_counts_when_somebody_has_waited(bench: RunnerHarness) -> None:
    steps = """
- {id: bad, background: true, run: exit 3}
- run: echo still
- wait-all:
- run: echo not this
- {run: "echo ${{ steps.bad.conclusion }}", if: failure()}
"""
    result = await bench.run_steps(steps)
    assert (result.status, result.reason) == (
        "failure",
        "step 'Wait for all background steps': background steps failed: 'bad'",
    )
    assert {"still", "failure"} <= set(bench.log.lines)
    assert "not this" not in bench.log.lines


async def test_a_step_that_is_stopped_is_no_failure(bench: RunnerHarness) -> None:
    steps = """
- {id: server, background: true, run: "trap 'echo interrupted; exit 0' INT; touch up; while :; do sleep 0.01; done"}
- run: until test -e up; do sleep 0.01; done
- cancel: server
- run: echo then ${{ steps.server.outcome }}
"""
    result = await bench.run_steps(steps)
    assert result.status == "success", bench.log.text
    assert {"interrupted", "then cancelled"} <= set(bench.log.lines)


async def test_the_job_waits_for_those_that_nobody_waited_for(bench: RunnerHarness) -> None:
    result = await bench.run_steps("- {background: true, run: sleep 0.2; echo done; exit 1}\n- run: echo main")
    assert result.status == "failure"
    assert bench.log.lines.index("main") < bench.log.lines.index("done")


async def test_a_cancelled_job_stops_them(bench: RunnerHarness) -> None:
    steps = "- {background: true, run: sleep 1000}\n- run: sleep 1000\n- run: echo cleanup\n  if: always()"
    result = await bench.run(bench.make_task(make_single_job_workflow(steps, job="timeout-minutes: 0.01")))
    assert result.status == "cancelled"
    assert "cleanup" in bench.log.lines


async def test_it_interrupts_what_runs_and_not_what_follows(autojump_clock: trio.testing.MockClock) -> None:
    all_, said = Cancellation(), list[str]()
    with all_.create_child() as one, all_.create_child() as other:
        async with trio.open_nursery() as nursery:

            @nursery.start_soon
            async def _() -> None:
                with one.interruptible() as scope:
                    await trio.sleep(100)
                assert scope.cancelled_caught
                await trio.sleep(1)
                said.append("last words")

            await trio.sleep(5)
            one.request("enough of it")
            one.request("again")
        assert (one.reason, other.reason, said) == ("enough of it", None, ["last words"])
        all_.request("the end")
        assert (one.reason, other.reason) == ("enough of it", "the end")
    with all_.create_child() as late, late.interruptible() as scope:
        await trio.sleep(100)
    assert scope.cancelled_caught
    assert trio.current_time() < 50


async def test_a_deadline_interrupts_too(autojump_clock: trio.testing.MockClock) -> None:
    cancellation = Cancellation()
    with cancellation.interruptible(trio.current_time() + 3) as scope:
        await trio.sleep(100)
    assert scope.cancelled_caught
    assert cancellation.reason is None
