"""Named state is refused while a member would prune it."""

from dataclasses import replace

import pytest

from coterie.cluster.requests import RegisterRequest
from coterie.cluster.runs.release_needs import declare_state
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.errors import UserError
from coterie_protocols.policy import ALLOW_ALL
from coterie_protocols.sync.messages import STATE_VERSION
from coterie_protocols.workflow.model import RunOptions, Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.planning.task_specs import build_task_specs
from coterie_protocols.workflow.run_metadata import RunMetadata
from daemon.cluster.test_shared_values import ADMIN, PUSH, WORKER, Team, key

WORKFLOW = """
on: {push: {}, schedule: [{cron: "0 3 * * *"}]}
jobs:
  scrape:
    runs-on: self-hosted
    steps: [{uses: coterie/state@v1, with: {path: data, name: prices}}]
"""
REQUEST = replace(PUSH, text=WORKFLOW)
REFUSAL = f"have an older one: .*peer {WORKER}"


async def test_a_submission_is_refused(tmp_path, autojump_clock) -> None:
    async with Team(tmp_path).start(ADMIN) as admin:
        admin.receive_announcement(WORKER, ALLOW_ALL, STATE_VERSION - 1)
        with pytest.raises(UserError, match=REFUSAL):
            await admin.submit(REQUEST)


async def test_a_schedule_is_refused_before_its_first_run(tmp_path, autojump_clock) -> None:
    async with Team(tmp_path).start(ADMIN) as admin:
        admin.receive_announcement(WORKER, ALLOW_ALL, STATE_VERSION - 1)
        with pytest.raises(UserError, match=REFUSAL):
            await admin.harness.registry.register(RegisterRequest(REQUEST))
        assert admin.harness.registry.list_registrations() == ()


async def test_an_older_approver_cannot_release_a_pull_requests_job_on_a_branch(tmp_path, autojump_clock) -> None:
    async with Team(tmp_path).start(ADMIN) as admin:
        admin.receive_announcement(WORKER, ALLOW_ALL, STATE_VERSION)
        node = admin.harness.service.peer.node
        git = RunMetadata(ref="refs/pull/7/merge").with_provenance(Provenance("id", "gitea", pull_request=7))
        plan = plan_workflow("a.yml", WORKFLOW.replace(", name: prices", ""), event="push")
        head = Submission(
            plan=plan,
            event="push",
            payload={},
            inputs={},
            git=git,
            files={"a.yml": WORKFLOW},
            approvers={"production": (key(WORKER).peer_id,)},
        )
        assert declare_state(head, node).options.has_state
        with pytest.raises(UserError, match=f"approvers have an older release: .*peer {WORKER}"):
            declare_state(replace(head, git=git | RunMetadata(ref="refs/heads/main")), node)


@pytest.mark.parametrize("placement", ["job", "run"])
@pytest.mark.parametrize("option", ["every: 5m", "save-after-stop: true"])
def test_only_an_orderly_stop_needs_an_upgraded_machine(placement, option: str) -> None:
    plan = plan_workflow("a.yml", WORKFLOW.replace("name: prices", option), event="push")
    [task] = build_task_specs(plan, placement, options=RunOptions(has_state=True))
    assert ("coterie-0.7" in task.labels) == ("stop" in option)
