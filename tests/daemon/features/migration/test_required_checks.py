"""Tests what a required check shows after a run whose jobs really ran, or could not."""

import pytest

from coterie.cluster.requests import RerunRequest
from coterie.cluster.runs.approvals import decide_approvals
from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.secrets.shared_store import SharedStore
from coterie.cluster.secrets.views import EnvironmentView
from coterie.features.migration.service import MigrationService
from coterie.forge.reporting.commit_runs import find_commit
from coterie.forge.reporting.wanted import compute_wanted
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import NotAllowed
from coterie_protocols.results import NO_MACHINE
from daemon.features.people.test_people import DEPLOY, World
from daemon.features.people.test_people import github as github
from daemon.features.people.test_people import world as world
from daemon.forge.sync.test_added_on_github import CI, open_pull_request, wait_until
from support.repository_harness import WORKFLOWS_DIR

pytestmark = pytest.mark.slow

WORKFLOW = """
on: pull_request
jobs:
  windows: {runs-on: windows-latest, steps: [{run: 'true'}]}
  package: {needs: windows, runs-on: ubuntu-latest, steps: [{run: 'true'}]}
  all-green: {needs: package, if: always(), runs-on: ubuntu-latest, steps: [{run: 'true'}]}
  lint: {runs-on: ubuntu-latest, steps: [{run: 'true'}]}
"""


async def migrate(world: World, step: str, file: str) -> None:
    harness, node = world.harness, world.harness.node
    store = SharedStore(harness.replica, node.peer_harness.key)
    sharing = SharedValueService(harness.peer.node, store, node.service.values, unix_ms)
    migration = MigrationService(harness.service.commands, sharing, harness.auditor)
    await migration.migrate(f"{world.github.url}/acme/app", "", step, (file,), is_dry_run=False)


async def test_a_job_that_depends_on_one_that_could_not_run_is_never_green(world: World) -> None:
    node, replica = world.harness.node, world.harness.replica
    open_pull_request(world.github, {CI: WORKFLOW})
    await world.harness.poll()
    [run] = replica.runs.all
    await node.wait_for_status(run.id, "success")
    commit = find_commit(run, replica.runs, replica.coterie.repositories)
    reports = {item.job.job: item.as_required() for item in compute_wanted(commit, replica, node.service).reports}
    assert reports.pop("lint").state == "success"
    dependent = ("error", f"a job that it depends on was not run: {NO_MACHINE}")
    assert {job: (item.state, item.description.partition(";")[0]) for job, item in reports.items()} == {
        "windows": ("error", f"not run: {NO_MACHINE}"),
        "package": dependent,
        "all-green": dependent,
    }


async def test_a_moved_workflow_names_a_called_job_after_its_caller(world: World) -> None:
    harness, node, replica = world.harness, world.harness.node, world.harness.replica
    caller = "on: pull_request\njobs: {call: {name: Checks, uses: ./.github/workflows/called.yml}}"
    called = "on: workflow_call\njobs: {unit: {name: Unit, runs-on: ubuntu-latest, steps: [{run: 'true'}]}}"
    world.github.state.push("acme/app", {CI: caller, f"{WORKFLOWS_DIR}/called.yml": called})
    await migrate(world, "move", "ci.yml")
    open_pull_request(world.github, {"b": "1"})
    await harness.poll()
    [run] = [run for run in replica.runs.all if run.origin.event == "pull_request"]
    await node.wait_for_status(run.id, "success")
    commit = find_commit(run, replica.runs, replica.coterie.repositories)
    states = {item.context: item.state for item in compute_wanted(commit, replica, node.service).reports}
    assert states["Checks / Unit"] == "success"


async def test_a_run_that_reaches_its_approval_after_an_undo_cannot_deploy(world: World, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("coterie.forge.client.rate_limits.WRITE_INTERVAL_S", 0.0)
    harness, node, runs = world.harness, world.harness.node, world.harness.replica.runs
    text = f"""
on: [push, pull_request]
jobs:
  build: {{runs-on: ubuntu-latest, steps: [{{run: 'until [ -e {tmp_path}/go ]; do sleep 0.05; done'}}]}}
  deploy: {{needs: build, environment: prod, runs-on: ubuntu-latest, steps: [{{run: 'true'}}]}}
"""
    world.github.state.push("acme/app", {DEPLOY: text, CI: None})
    node.service.environments.set(EnvironmentView("prod", "", (), (), (harness.replica.me,)))
    await migrate(world, "move", "deploy.yml")
    world.github.state.push("acme/app", {"a": "1"})
    open_pull_request(world.github, {"b": "1"})
    await harness.poll()
    by_event = {run.origin.event: run for run in runs.all}
    await migrate(world, "undo", "deploy.yml")
    (tmp_path / "go").touch()
    await wait_until(harness, lambda: all(map(runs.get_pending_approvals, by_event.values())))
    with pytest.raises(NotAllowed, match=r"deploy\.yml no longer runs here"):
        await decide_approvals(harness.peer.node, by_event["push"], None, False, "")
    world.github.state.push("acme/app", {"a": "2"})  # the forge deploys it
    await migrate(world, "move", "deploy.yml")
    with pytest.raises(NotAllowed, match=r"deploy\.yml was left to the forge after this run began"):
        await decide_approvals(harness.peer.node, by_event["push"], None, False, "")
    await decide_approvals(harness.peer.node, by_event["push"], None, True, "")
    await node.wait_for_status(by_event["push"].id, "failure")
    rerun = runs.get((await node.service.rerun(by_event["push"].id, RerunRequest())).run)
    await wait_until(harness, lambda: bool(runs.get_pending_approvals(rerun)))
    await decide_approvals(harness.peer.node, rerun, None, False, "")
    await decide_approvals(harness.peer.node, by_event["pull_request"], None, False, "")  # its check may be required
    await node.wait_for_status(by_event["pull_request"].id, "success")
