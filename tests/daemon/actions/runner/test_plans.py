"""Tests the bounded in-memory plan cache that the jobs of a run share."""

from pathlib import Path

import pytest

from coterie.actions.runner import plans
from coterie.actions.runner.plans import RunPlanCache
from support.runner_harness import RunnerHarness, make_single_job_workflow


def test_a_plan_is_read_once(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path)
    cache, cid = RunPlanCache(harness.blobs), harness.make_task(make_single_job_workflow("- run: 'true'")).plan
    plan = cache.read(cid)
    harness.blobs.remove(cid)
    assert cache.read(cid) is plan
    assert plan.get_facts("job") is plan.get_facts("job")


def test_least_recently_used_plan_is_evicted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    harness = RunnerHarness(tmp_path)
    cids = [harness.make_task(make_single_job_workflow(f"- run: echo {number}")).plan for number in range(3)]
    monkeypatch.setattr(plans, "CACHED_MAX", 2)
    cache = RunPlanCache(harness.blobs)
    first, second = cache.read(cids[0]), cache.read(cids[1])
    assert cache.read(cids[0]) is first
    cache.read(cids[2])
    assert cache.read(cids[0]) is first
    assert cache.read(cids[1]) is not second


def test_large_plans_are_not_cached(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    harness = RunnerHarness(tmp_path)
    cid = harness.make_task(make_single_job_workflow("- run: 'true'")).plan
    monkeypatch.setattr(plans, "CACHED_BYTES_MAX", 100)
    cache = RunPlanCache(harness.blobs)
    assert cache.read(cid) is not cache.read(cid)
