"""Tests for what is shown about a run after a newer one has deployed."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import asdict
from pathlib import Path

import pytest
from pydantic_core import to_jsonable_python

from coterie.cli.render.insights import format_pending_deployments
from coterie.cli.render.run_list import describe_row
from coterie.cli.runs.status import print_run, should_suggest_rerun
from coterie.cluster.overview.overview import OverviewService
from coterie.cluster.overview.views import RunRow
from coterie.cluster.requests import RerunRequest, SubmitRequest
from coterie.cluster.secrets.views import EnvironmentView
from coterie_protocols.clock.submission import ForgeOrder
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.finality import deployment_order
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.sync.messages import VERSION
from coterie_protocols.workflow.run_metadata import RunMetadata
from protocols.builders import key
from support.service_harness import ServiceHarness


@asynccontextmanager
async def start(directory: Path, *approvers: str) -> AsyncIterator[ServiceHarness]:
    node = ServiceHarness(directory, runs_steps=True, version=VERSION)
    async with node.peer_harness.start():
        node.service.environments.set(EnvironmentView("live", "", (), (), approvers, protected=True))
        yield node


async def submit(node: ServiceHarness, keys: str = "", code: int = 0, ref: str = "refs/heads/main") -> str:
    text = f"""
on: push
jobs:
  lint: {{runs-on: ubuntu-latest, steps: [{{run: 'true'}}]}}
  ship: {{runs-on: ubuntu-latest, environment: live, steps: [{{run: exit {code}}}], {keys}}}
"""
    return (
        await node.service.submit(SubmitRequest("ci.yml", text, "push", git=RunMetadata(origin="a/b", ref=ref)))
    ).run


@pytest.mark.slow
async def test_a_rerun_warns_only_if_it_may_roll_back(tmp_path: Path) -> None:
    async def warns() -> bool:
        rerun = await node.service.rerun(old, RerunRequest(failed=True))
        await node.wait_for_status(rerun.run, "failure")
        return any("may roll it back" in warning for warning in rerun.warnings)

    async with start(tmp_path) as node:
        await node.wait_for_status(old := await submit(node, "concurrency: live", code=1), "failure")
        assert not await warns()
        assert should_suggest_rerun(asdict(node.service.run(old)))
        await node.wait_for_status(await submit(node, "concurrency: live"), "success")
        assert not should_suggest_rerun(asdict(node.service.run(old)))
        assert await warns()


async def test_a_ref_that_does_not_deploy_is_not_overtaken(tmp_path: Path) -> None:
    keys = "concurrency: live, if: github.ref == 'refs/heads/main'"
    async with start(tmp_path) as node:
        await node.wait_for_status(topic := await submit(node, keys, ref="refs/heads/topic"), "success")
        await node.wait_for_status(await submit(node, keys), "success")
        assert node.service.run(topic).overtaken_by is None


async def test_an_approval_predicts_the_cancellation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def get_order(run: Run, _: object) -> ForgeOrder | None:
        return None if run.origin.rerun else ForgeOrder("main", run.origin.seq)

    async def describe(run: str) -> str:
        pending = await OverviewService(node.service).list_pending_deployments(run)
        return " ".join(format_pending_deployments(asdict(pending)["environments"]))

    monkeypatch.setattr(deployment_order, "_get_order", get_order)
    async with start(tmp_path, key(1).peer_id) as node:
        old, new = await submit(node), await submit(node)
        await node.service.approve(new, None, False, "")
        await node.wait_for_status(new, "success")
        assert "will be cancelled" in await describe(old)
        await node.service.approve(old, None, False, "")
        await node.wait_for_status(old, "cancelled")
        assert f"{new} is newer" in describe_row(asdict(await OverviewService(node.service).get_row(old))).failure
        rerun = await node.service.rerun(old, RerunRequest(failed=True))
        assert "may roll it back" in rerun.warnings[-1]
        assert "live is at" in await describe(rerun.run)


async def submit_matrix(node: ServiceHarness) -> str:
    text = """
on: push
jobs:
  ship:
    runs-on: ubuntu-latest
    strategy: {matrix: {e: [live, test]}}
    environment: ${{ matrix.e }}
    steps: [{run: 'true'}]
"""
    git = RunMetadata(origin="a/b", ref="refs/heads/main")
    return (await node.service.submit(SubmitRequest("ci.yml", text, "push", git=git))).run


async def test_the_gate_of_a_matrix_job_is_overtaken(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deployment_order, "_get_order", lambda run, _: ForgeOrder("main", run.origin.seq))
    async with start(tmp_path, key(1).peer_id) as node:
        node.service.environments.set(EnvironmentView("test", "", (), (), (), protected=True))
        old, new = await submit_matrix(node), await submit_matrix(node)
        await node.service.approve(new, None, False, "")
        await node.wait_for_status(new, "success")
        [pending] = (await OverviewService(node.service).list_pending_deployments(old)).environments
        assert pending.overtaken_by == node.service.run(old).overtaken_by == new
        await node.service.approve(old, None, False, "")
        await node.wait_for_status(old, "cancelled")


async def test_the_gate_of_a_matrix_job_is_named(tmp_path: Path) -> None:
    async with start(tmp_path, key(1).peer_id) as node:
        gate = node.service.run(await submit_matrix(node)).jobs[0]
        assert (gate.id, gate.name) == ("ship (live) (...)", "ship (live) (approval gate)")


async def test_the_rerun_of_a_duplicate_warns(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with start(tmp_path) as node:
        await node.wait_for_status(first := await submit(node), "success")
        await node.wait_for_status(second := await submit(node), "success")
        monkeypatch.setattr(
            RunQueries, "find_counterpart", lambda runs, run: runs.get(first) if run.id == second else None
        )
        [warning] = (await node.service.rerun(second, RerunRequest())).warnings
        assert f"duplicate of run {first[:12]}" in warning


async def test_a_list_gives_the_reason_of_a_superseded_run(tmp_path: Path) -> None:
    keys = "concurrency: {group: live, cancel-in-progress: true}"
    async with start(tmp_path, key(1).peer_id) as node:
        old, new = await submit(node, keys), await submit(node, keys)
        await node.wait_for_status(old, "cancelled")
        reason = describe_row(asdict(await OverviewService(node.service).get_row(old))).failure
        assert reason.startswith("superseded by")
        assert new in reason


@pytest.mark.slow
async def test_only_a_rerun_that_deploys_after_a_newer_run_is_a_rollback(tmp_path: Path, capsys) -> None:
    async def rerun(job: str) -> RunRow:
        node.peer_harness.wall_ms += 1
        await node.wait_for_status(run := (await node.service.rerun(old, RerunRequest(job=job))).run, "success")
        return await overview.get_row(run)

    async with start(tmp_path) as node:
        overview = OverviewService(node.service)
        await node.wait_for_status(old := await submit(node), "success")
        repeated = await rerun("ship")
        node.peer_harness.wall_ms += 1
        await node.wait_for_status(new := await submit(node), "success")
        rows = [repeated, await rerun("lint"), await rerun("ship"), await overview.get_row(new)]
        assert [(row.run_number, row.is_rollback) for row in rows] == [(1, False), (1, False), (1, True), (2, False)]
        assert not (await OverviewService(node.service).get_row(repeated.run)).is_rollback
        print_run(to_jsonable_python(node.service.run(rows[2].run)), {key(1).peer_id: "desk"}, row=asdict(rows[2]))
        assert "push, rollback by desk" in capsys.readouterr().out


async def test_the_gate_of_a_job_without_a_matrix_has_the_name_of_the_job(tmp_path: Path) -> None:
    async with start(tmp_path, key(1).peer_id) as node:
        run = await submit(node, "needs: lint, concurrency: '${{ needs.lint.result }}'")
        with node.service.watch_changes() as changes:
            while not (gates := [job for job in node.service.run(run).jobs if job.approvers]):
                await anext(changes)
        assert [(gate.id, gate.name) for gate in gates] == [("ship (approval gate)", "ship")]
