"""Which privileged jobs a run can start through `workflow_run`."""

from dataclasses import replace
from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.cluster.repository_records import save_repository
from coterie.cluster.triggers.followers import find_privileged_follower
from coterie_protocols.sync.messages import VERSION
from coterie_protocols.workflow.run_metadata import RunMetadata
from daemon.cluster.test_polled_registrations import BUILD, DISCOVERED, FETCHED
from daemon.cluster.test_shared_values import ADMIN, Team

DEPLOYS = "environment: production"


def build_text(name: str, trigger: str, job: str = "") -> str:
    return f"name: {name}\non: {trigger}\njobs: {{it: {{runs-on: any, steps: [{{run: x}}], {job}}}}}"


@pytest.mark.parametrize(
    ("followers", "permissions", "gated"),
    [
        ([("a", "ci", DEPLOYS)], "", "a"),
        ([("a", "'c*'", DEPLOYS)], "", "a"),
        ([("a", "b", DEPLOYS), ("b", "ci", "")], "", "a"),
        ([("a", "ci", "")], "write", "a"),
        ([("a", "ci, b", ""), ("b", "a", ""), ("c", "nightly", DEPLOYS)], "", ""),
        ([("foreign", "ci", DEPLOYS)], "", ""),
    ],
    ids=["direct", "pattern", "chain", "default permissions", "cycle", "another repository"],
)
async def test_the_followers_of_a_run(
    tmp_path: Path, followers: list[tuple[str, str, str]], permissions: str, gated: str, autojump_clock: MockClock
) -> None:
    team = Team(tmp_path)
    team.version = VERSION
    async with team.start(ADMIN) as admin:
        registry, peer = admin.harness.registry, admin.harness.service.peer
        await save_repository(peer.node, DISCOVERED)
        for name, followed, job in followers:
            text = build_text(name, f"{{workflow_run: {{workflows: [{followed}]}}}}", job)
            request = replace(BUILD, file=f"{name}.yml", text=text)
            if name == "foreign":
                request = replace(request, git=RunMetadata(origin="example.org/other/app", sha="a" * 40))
            await registry.ensure_registered(name, request, None, provenance=None if name == "foreign" else FETCHED)
        op = await registry.submitter.build_op(replace(BUILD, text=build_text("ci", "push")), None, None, FETCHED)
        run = peer.replica.runs.get(await peer.node.submit(op))
        found = await find_privileged_follower(registry, admin.harness.blobs, peer.replica, run, permissions)
    assert found == (gated and f"the privileged job it of {gated}.yml, through workflow_run")
