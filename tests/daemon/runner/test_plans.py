"""The jobs of a run share its plan in memory, up to a limit."""

from pathlib import Path

import pytest

from coterie.runner import plans
from coterie.runner.plans import RunPlanCache
from support.runner_harness import RunnerHarness, make_single_job_workflow


def test_a_plan_is_read_once(tmp_path: Path) -> None:
    bench = RunnerHarness(tmp_path)
    known, cid = RunPlanCache(bench.blobs), bench.make_task(make_single_job_workflow("- run: 'true'")).plan
    plan = known.read(cid)
    bench.blobs.remove(cid)
    assert known.read(cid) is plan
    assert plan.get_facts("job") is plan.get_facts("job")


def test_the_plan_that_nobody_asked_for_lately_goes_first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    bench = RunnerHarness(tmp_path)
    cids = [bench.make_task(make_single_job_workflow(f"- run: echo {number}")).plan for number in range(3)]
    monkeypatch.setattr(plans, "CACHED_MAX", 2)
    known = RunPlanCache(bench.blobs)
    first, second = known.read(cids[0]), known.read(cids[1])
    assert known.read(cids[0]) is first
    known.read(cids[2])
    assert known.read(cids[0]) is first
    assert known.read(cids[1]) is not second


def test_large_plans_are_not_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    bench = RunnerHarness(tmp_path)
    cid = bench.make_task(make_single_job_workflow("- run: 'true'")).plan
    monkeypatch.setattr(plans, "CACHED_BYTES_MAX", 100)
    known = RunPlanCache(bench.blobs)
    assert known.read(cid) is not known.read(cid)
