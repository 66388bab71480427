"""Tests where jobs pause, and what retrying, skipping and failing do."""

from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.formats.debug_protocol import SessionEnded
from coterie.node.ports.debugger import PauseRules
from coterie_protocols.errors import UserError
from support.debug_harness import debug_workflow, run_script
from support.runner_harness import make_single_job_workflow


async def test_retry_repeats_only_the_failed_step_and_discards_its_results(tmp_path: Path) -> None:
    steps = """
- run: echo installed
- id: test
  run: |
    test -e fixed && exit
    echo stale=1 | tee -a $GITHUB_OUTPUT >>$GITHUB_ENV
    echo ::warning::first attempt
    exit 3
- run: echo "output=${{ steps.test.outputs.stale }} env=$stale ${{ steps.test.outcome }} $ADDED"
"""
    async with debug_workflow(tmp_path, make_single_job_workflow(steps)) as harness:
        client = await harness.wait_for_pause()
        pause = await client.describe()
        assert (pause.job, pause.reason, harness.is_touched) == ("it", "Process completed with exit code 3.", False)
        await client.resume("retry")
        client = await harness.wait_for_pause()
        await run_script(client, "touch fixed; echo ADDED=by-hand >>$GITHUB_ENV")
        await client.resume("retry")
    assert harness.statuses == {"it": "success"}
    assert harness.log.lines.count("installed") == 1
    assert "output= env= success by-hand" in harness.log.lines
    assert [(step.outcome, step.annotations) for step in harness.steps] == [("success", ())] * 3


async def test_skipped_step_gets_the_outputs_written_in_the_shell(tmp_path: Path) -> None:
    steps = "- {id: a, run: exit 1}\n- run: echo ${{ steps.a.outcome }} ${{ steps.a.outputs.x }}"
    async with debug_workflow(tmp_path, make_single_job_workflow(steps)) as harness:
        client = await harness.wait_for_pause()
        await run_script(client, "echo x=7 >>$GITHUB_OUTPUT")
        await client.resume("skip")
    assert harness.statuses == {"it": "success"}
    assert "skipped 7" in harness.log.lines


async def test_tolerated_failures_and_those_after_an_accepted_one_do_not_pause(tmp_path: Path) -> None:
    steps = """
- {run: exit 1, continue-on-error: true}
- {name: real, run: exit 2}
- {run: echo cleanup; exit 3, if: failure()}
"""
    async with debug_workflow(tmp_path, make_single_job_workflow(steps)) as harness:
        client = await harness.wait_for_pause()
        assert (await client.describe()).step == "real"
        with pytest.raises(UserError, match="cannot resume a job with 'again'"):
            await client.resume("again")
        await client.resume("fail")
    assert (harness.statuses, harness.pause_count) == ({"it": "failure"}, 1)
    assert "cleanup" in harness.log.lines


@pytest.mark.slow
async def test_composite_action_pauses_at_its_inner_step(tmp_path: Path) -> None:
    action = """
runs:
  using: composite
  steps:
    - {run: echo prepared, shell: sh}
    - {name: inner, run: test -e fixed, shell: sh}
"""
    steps = "- uses: actions/checkout@v4\n- {uses: ./a, continue-on-error: true}\n- uses: ./a"
    async with debug_workflow(tmp_path, make_single_job_workflow(steps), {"a/action.yml": action}) as harness:
        client = await harness.wait_for_pause()
        assert (await client.describe()).step == "inner"
        await run_script(client, "touch fixed")
        await client.resume("retry")
    assert (harness.statuses, harness.pause_count) == ({"it": "success"}, 1)
    assert harness.log.lines.count("prepared") == 2


async def test_background_step_is_retried_while_the_job_waits_for_it(tmp_path: Path) -> None:
    steps = "- {id: b, run: test -e fixed, background: true}\n- wait: b"
    async with debug_workflow(tmp_path, make_single_job_workflow(steps)) as harness:
        client = await harness.wait_for_pause()
        await run_script(client, "touch fixed")
        await client.resume("retry")
    assert harness.statuses == {"it": "success"}


@pytest.mark.parametrize(
    ("choice", "outcome", "status"),
    [("retry", "success", "success"), ("skip", "skipped", "success"), ("fail", "failure", "failure")],
)
async def test_breakpoint_pauses_once_before_the_step(tmp_path: Path, choice: str, outcome: str, status: str) -> None:
    steps = "- {name: Deploy, run: 'true', if: false}\n- {name: Deploy, run: touch deployed}"
    rules = PauseRules(600, on_failure=False, before=("deploy",))
    async with debug_workflow(tmp_path, make_single_job_workflow(steps), rules=rules) as harness:
        client = await harness.wait_for_pause()
        assert (await client.describe()).is_breakpoint
        assert await run_script(client, "ls") == (0, "")
        await client.resume(choice)
    assert (harness.steps[1].outcome, harness.statuses["it"], harness.pause_count) == (outcome, status, 1)


async def test_paused_time_counts_against_no_timeout_but_the_pause_expires(
    tmp_path: Path, mock_clock: MockClock
) -> None:
    mock_clock.rate = 1
    workflow = make_single_job_workflow("- run: exit 1", job="timeout-minutes: 5")
    async with debug_workflow(tmp_path, workflow, rules=PauseRules(limit_s=1800), timeout_s=2900) as harness:
        client = await harness.wait_for_pause()
        mock_clock.jump(1000)
        assert 700 < (await client.describe()).remaining_s <= 800
        await client.resume("retry")
        client = await harness.wait_for_pause()
        mock_clock.jump(1800)
    assert harness.statuses == {"it": "failure"}
    with pytest.raises(SessionEnded, match="time limit"):
        await client.describe()


async def test_cancellation_ends_the_pause_and_its_commands(tmp_path: Path) -> None:
    workflow = make_single_job_workflow("- run: exit 1\n- {run: echo cleanup; exit 1, if: always()}")
    async with debug_workflow(tmp_path, workflow) as harness:
        client = await harness.wait_for_pause()
        with pytest.raises(SessionEnded, match="cancelled"):
            await client.run_command(("sh", "-c", "echo; sleep 600"), lambda _: harness.run.cancel("stop"), print)
    assert (harness.statuses, harness.pause_count) == ({"it": "cancelled"}, 1)
    assert "cleanup" in harness.log.lines


async def test_failed_job_does_not_cancel_a_paused_job_of_its_matrix(tmp_path: Path) -> None:
    workflow = make_single_job_workflow("- run: exit 1", job="strategy: {matrix: {n: [1, 2]}}")
    async with debug_workflow(tmp_path, workflow) as harness:
        first, second = await harness.wait_for_pause(), await harness.wait_for_pause()
        await first.resume("fail")
        await harness.job_finished.wait()
        await second.resume("skip")
    assert sorted(harness.statuses.values()) == ["failure", "success"]


@pytest.mark.slow
async def test_touched_run_saves_no_cache(tmp_path: Path) -> None:
    save = "- {uses: actions/cache/save@v4, with: {path: file, key: %s}}\n"
    steps = f"- run: touch file\n{save % 'before'}- run: exit 1\n{save % 'after'}"
    async with debug_workflow(tmp_path, make_single_job_workflow(steps)) as harness:
        await (await harness.wait_for_pause()).resume("skip")
    assert [cache.key for cache in harness.store.list_caches()] == ["before"]
    assert "a debugged run saves no caches" in harness.log.text
