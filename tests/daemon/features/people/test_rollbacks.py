"""Tests that every kind of job can be deployed again after its environment has got its first approvers."""

import pytest

from coterie.cluster.requests import RerunRequest
from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.secrets.shared_store import SharedStore
from coterie.cluster.secrets.views import EnvironmentView
from daemon.features.people.test_people import DEPLOY, World, github, world  # noqa: F401
from daemon.forge.sync.test_added_on_github import wait_until
from support.repository_harness import WORKFLOWS_DIR

STEPS = "runs-on: ubuntu-latest, steps: [{run: 'echo attempt $GITHUB_RUN_ATTEMPT'}]"
BUILD = "build: {runs-on: ubuntu-latest, outputs: {env: prod}, steps: [{run: 'true'}]}"
JOBS = {
    "plain": "environment: prod",
    "conditional": "environment: prod, if: github.event_name == 'push', concurrency: prod",
    "computed": "environment: '${{ needs.build.outputs.env }}'",
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "is_called"),
    [
        ("plain", True),
        ("conditional", False),
        pytest.param("computed", False, marks=pytest.mark.nightly),
        pytest.param("conditional", True, marks=pytest.mark.nightly),
        pytest.param("computed", True, marks=pytest.mark.nightly),
    ],
)
async def test_a_rollback_waits_for_the_new_approvers(world: World, kind: str, is_called: bool) -> None:  # noqa: F811
    harness, node = world.harness, world.harness.node
    jobs = f"jobs: {{{BUILD}, deploy: {{needs: build, {JOBS[kind]}, {STEPS}}}}}"
    call = f"jobs: {{call: {{uses: ./{WORKFLOWS_DIR}/called.yml}}}}"
    files = {
        DEPLOY: f"on: push\n{call if is_called else jobs}",
        f"{WORKFLOWS_DIR}/called.yml": f"on: workflow_call\n{jobs}",
    }
    world.github.state.push("acme/app", files, pusher="ada")
    await harness.poll()
    run, job = world.list_runs()[-1].run, "call / deploy" if is_called else "deploy"
    await node.wait_for_status(run, "success")

    store = SharedStore(harness.replica, node.peer_harness.key)
    shared = SharedValueService(harness.peer.node, store, node.service.values, lambda: 1)
    # The member that reruns is an approver, so a reused result must not count as its approval.
    approvers = (harness.replica.me, world.get_person("bob").to_approver())
    await shared.set_environment(EnvironmentView("prod", "", (), (), approvers))
    for attempt in (2, 3):
        run = (await node.service.rerun(run, RerunRequest(job=job))).run
        view = lambda run=run: node.service.run(run)  # noqa: E731
        await wait_until(harness, lambda view=view: view().ended_at or any(item.approvers for item in view().jobs))
        assert view().ended_at is None, [item.reason for item in view().jobs]
        await harness.people.decide(world.get_person("bob"), run)
        ended = {item.id: item for item in (await node.wait_for_status(run, "success")).jobs}
        assert (ended[job].approval, ended[job].is_protected) == ("bob approved", True)
        assert ended[job.replace("deploy", "build")].kept_from
        assert f"attempt {attempt}".encode() in await node.read_log(run, job)
