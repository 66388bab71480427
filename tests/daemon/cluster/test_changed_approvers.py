"""Tests that an environment's approvers apply on every machine, and to the reruns of earlier runs."""

from dataclasses import replace
from pathlib import Path

import httpx
import pytest
import trio
from fastapi import FastAPI
from trio.testing import MockClock

from coterie.api.routes.secrets import add_environment_routes
from coterie.api.routing import Routes
from coterie.cluster.requests import RerunRequest
from coterie.cluster.secrets.views import EnvironmentView
from coterie.cluster.views import RunView
from coterie_protocols.clock.people import Person
from coterie_protocols.stimuli import TaskResult
from daemon.cluster.test_shared_values import ADMIN, PUSH, WORKER, Member, Team
from protocols.builders import key

DEPLOYS = """
on: push
jobs:
  deploy: {runs-on: ubuntu-latest, environment: prod, steps: [{run: deploy}]}
  notify: {runs-on: ubuntu-latest, steps: [{run: notify}]}
"""
ME, OTHER = key(ADMIN).peer_id, key(WORKER).peer_id
ANNA = Person("git.example.org", "7", "anna").to_approver()


@pytest.fixture
def team(tmp_path: Path) -> Team:
    team = Team(tmp_path)
    team.policies = {}
    return team


async def settle(member: Member, run: str) -> RunView:
    service = member.harness.service
    with trio.fail_after(600), service.watch_changes() as changes:
        while any(job.status in ("queued", "running") for job in service.run(run).jobs):
            await anext(changes)
    return service.run(run)


async def deploy(member: Member, approver: str) -> str:
    """Finish a run under rules that name this approver, if any."""
    for task in ("deploy", "notify"):
        member.harness.peer_harness.runner.finish(task, TaskResult("success"))
    if approver:
        await member.shared.set_environment(EnvironmentView("prod", "", (), (), (approver,)))
    run = await member.submit(replace(PUSH, text=DEPLOYS))
    await settle(member, run)
    if approver:
        await member.harness.service.cancel(run, "")
    return run


@pytest.mark.parametrize("earlier", ["", OTHER])
async def test_a_rerun_asks_the_current_approvers(team: Team, earlier: str, autojump_clock: MockClock) -> None:
    async with team.start(ADMIN) as admin:
        run = await deploy(admin, earlier)
        await admin.shared.set_environment(EnvironmentView("prod", "", (), (), (ME,)))
        rerun = (await admin.harness.service.rerun(run, RerunRequest(job="deploy"))).run
        jobs = {job.job: (job.status, job.approvers) for job in (await settle(admin, rerun)).jobs}
        assert jobs == {"deploy": ("waiting", (ME,)), "notify": ("success", ())}
        assert admin.read_plan(rerun).approvers == {"prod": (ME,)}


async def test_a_reused_deployment_asks_nobody_until_it_is_rerun(team: Team, autojump_clock: MockClock) -> None:
    async with team.start(ADMIN) as admin:
        run, service = await deploy(admin, ""), admin.harness.service
        await admin.shared.set_environment(EnvironmentView("prod", "", (), (), (ME, OTHER), None, True))
        admin.harness.peer_harness.runner.finish("notify", TaskResult("success"))
        second = await settle(admin, (await service.rerun(run, RerunRequest(job="notify"))).run)
        assert (second.status, admin.read_plan(second.run)) == ("success", admin.read_plan(run))
        third = await settle(admin, (await service.rerun(second.run, RerunRequest(job="deploy"))).run)
        [waiting] = (job for job in third.jobs if job.approvers)
        assert "(other than whoever started the run)" in waiting.reason


@pytest.mark.parametrize(
    ("body", "is_shared"),
    [
        ({"approvers": ["@anna"]}, True),
        ({"approvers": ["@anna"], "shared": False}, False),
        ({"approvers": [ME]}, False),
    ],
)
async def test_rules_that_name_people_are_shared_by_default(
    team: Team, body: dict[str, object], is_shared: bool, autojump_clock: MockClock
) -> None:
    async def resolve_approvers(approvers: list[str], _repository: str) -> tuple[str, ...]:
        return tuple(ANNA if text == "@anna" else text for text in approvers)

    async with team.start(ADMIN) as admin:
        app = FastAPI()
        add_environment_routes(routes := Routes(), admin.harness.service, admin.shared, resolve_approvers)
        routes.add_to(app.router)
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://daemon") as client:
            (await client.put("/v1/environments/prod", json=body)).raise_for_status()
        assert admin.shared.has("environment", "", "prod") == is_shared
