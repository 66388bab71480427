"""Tests for environment protection rules and approvals, from configuration to submission."""

from dataclasses import replace
from pathlib import Path

import pytest

from coterie.cluster.health_checks import HealthChecks
from coterie.cluster.requests import RegisterRequest, RerunRequest, SubmitRequest, TriggerRequest
from coterie.cluster.secrets.environment_store import EnvironmentStore
from coterie.cluster.secrets.value_store import ValueStores
from coterie.cluster.secrets.views import EnvironmentView
from coterie_protocols.clock.ops import RunId
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.errors import NotAllowed, NotFound, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.authority.approval import APPROVAL_FILE
from coterie_protocols.workflow.authority.environment_rules import EnvironmentRules
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secrets.sealed_secrets import open_sealed_untrusted
from coterie_protocols.workflow.secrets.secret_validation import BadValue
from protocols.builders import EventBuilder, key
from support.service_harness import ServiceHarness, make_two_member_harness

DEPLOYS = """
on: [push, pull_request, workflow_dispatch]
jobs:
  deploy:
    runs-on: ubuntu-latest
    environment: prod
    steps: [{run: 'echo "${{ secrets.KEY }} ${{ secrets.TOKEN }} ${{ vars.WHERE }}"'}]
"""
PUSH = SubmitRequest("ci.yml", DEPLOYS, "push", git=RunMetadata(ref="refs/heads/main", ref_name="main"))
REQUEST = {"head": {"repo": {"full_name": "eve/app"}}, "base": {"repo": {"full_name": "acme/app"}}}
FORK = {"action": "opened", "pull_request": REQUEST}
MAIN = EnvironmentRules(("main",))


def populate_stores(harness: ServiceHarness) -> ValueStores:
    stores = harness.service.values
    stores.secrets.set("KEY", "prod", "1")
    stores.secrets.set("TOKEN", "", "2")
    stores.variables.set("WHERE", "prod", "here")
    return stores


def read_submission(harness: ServiceHarness, run: str) -> Submission:
    run_state = next(candidate for candidate in harness.peer_harness.replica.state.runs if candidate.id == run)
    assert run_state.submission is not None
    return decode_submission_untrusted(harness.blobs.get_path(run_state.submission.op.plan).read_bytes())


def unseal_secrets(harness: ServiceHarness, submission: Submission) -> dict[str, dict[str, str]]:
    if not submission.secrets:
        return {}
    opened = open_sealed_untrusted(submission.secrets, harness.peer_harness.key.peer_id, harness.peer_harness.key)
    return {name: dict(inner) for name, inner in opened.items()}


def test_rules_are_persisted_and_the_most_specific_apply(tmp_path: Path) -> None:
    store = EnvironmentStore(tmp_path / "environments.json")
    assert store.set("Prod", "", MAIN) == ("", "prod")
    repository_rules = EnvironmentRules((), ("v*",), (PeerId("anna"),))
    assert store.set("prod", "git@github.com:Acme/App.git", repository_rules) == ("github.com/acme/app", "prod")
    reloaded = EnvironmentStore(tmp_path / "environments.json")
    assert reloaded.get_rules() == reloaded.get_rules(["/srv/web"]) == {"prod": MAIN}
    assert reloaded.get_rules(["github.com/acme/app", "/srv/app"]) == {"prod": repository_rules}
    reloaded.remove("PROD", "github.com/acme/app")
    assert reloaded.list() == (("", "prod", MAIN),)
    with pytest.raises(NotFound, match="has no rules"):
        reloaded.remove("test")


@pytest.mark.parametrize(
    ("name", "rules"),
    [("", MAIN), ("x" * 201, MAIN), ("prod", EnvironmentRules()), ("prod", EnvironmentRules(("[a",)))],
)
def test_invalid_rules_are_rejected(tmp_path: Path, name: str, rules: EnvironmentRules) -> None:
    store = EnvironmentStore(tmp_path / "environments.json")
    with pytest.raises(BadValue):
        store.set(name, "", rules)
    assert store.list() == ()


async def test_environment_secrets_are_withheld_when_the_rules_deny_the_run(tmp_path: Path) -> None:
    harness = ServiceHarness(tmp_path, slots=0)
    populate_stores(harness).environments.set("prod", "", MAIN)
    side = RunMetadata(ref="refs/heads/side", ref_name="side")
    async with harness.peer_harness.start():
        for request, secrets, variables, denial in (
            (PUSH, {"": {"TOKEN": "2"}, "prod": {"KEY": "1"}}, {"prod": {"WHERE": "here"}}, ""),
            (replace(PUSH, git=side), {"": {"TOKEN": "2"}}, {}, "this run is for the branch side"),
            (replace(PUSH, event="pull_request", payload=FORK), {}, {}, "not available to pull requests from forks"),
            (
                replace(PUSH, event="pull_request", payload=FORK, secrets={"TOKEN": "by hand"}),
                {"": {"TOKEN": "by hand"}},
                {},
                "not available to pull requests from forks",
            ),
        ):
            submission = read_submission(harness, (await harness.service.submit(request)).run)
            assert unseal_secrets(harness, submission) == secrets
            assert {name: inner for name, inner in submission.variables.items() if inner} == variables
            assert denial in submission.environments.get("prod", "")


async def test_a_triggered_workflow_follows_the_rules_from_its_registration(tmp_path: Path) -> None:
    harness = ServiceHarness(tmp_path, slots=0)
    populate_stores(harness).environments.set("prod", "", MAIN)
    peer_harness = harness.peer_harness
    registry = harness.registry
    async with peer_harness.start():
        await registry.register(RegisterRequest(replace(PUSH, event=""), "deploy"))
        for event, payload, names in (
            ("push", {"ref": "refs/heads/main"}, {"", "prod"}),
            ("push", {"ref": "refs/heads/side"}, {""}),
            ("pull_request", FORK, set[str]()),
        ):
            (outcome,) = await harness.trigger(TriggerRequest(event, payload, {}, None))
            assert outcome.run is not None, outcome.reason
            assert unseal_secrets(harness, read_submission(harness, outcome.run)).keys() == names


async def test_approvers_must_be_members_with_the_work_role(tmp_path: Path) -> None:
    history = EventBuilder()
    history.join(2)
    history.join(3, "observe")
    harness = ServiceHarness(tmp_path, history)
    async with harness.peer_harness.start():
        environment = EnvironmentView("prod", "", ("main",), (), (key(2).peer_id, "peer 2"))
        assert harness.service.environments.set(environment).approvers == (key(2).peer_id,)
        for approver, message in (("unknown", "machine 'unknown' not found"), ("peer 3", "`work` role")):
            with pytest.raises(UserError, match=message):
                harness.service.environments.set(replace(environment, approvers=(approver,)))


async def test_a_machine_can_name_itself_as_approver(tmp_path: Path) -> None:
    harness = ServiceHarness(tmp_path)
    harness.peer_harness.replica.scheduler.name = "desk"
    async with harness.peer_harness.start():
        environment = EnvironmentView("prod", "", (), (), ("desk",))
        assert harness.service.environments.set(environment).approvers == (key(1).peer_id,)


@pytest.mark.slow
@pytest.mark.parametrize(("file", "subject"), [(PUSH.file, "deploy"), (APPROVAL_FILE, "this pull request from a fork")])
async def test_only_listed_approvers_can_approve(tmp_path: Path, file: str, subject: str) -> None:
    _, harness = make_two_member_harness(tmp_path)
    populate_stores(harness).environments.set("prod", "", EnvironmentRules(approvers=(key(2).peer_id,)))
    async with harness.peer_harness.start():
        view = await harness.service.submit(replace(PUSH, file=file))
        (job,) = view.jobs
        assert (job.status, job.approvers, job.labels) == ("waiting", (key(2).peer_id,), ())
        assert job.reason == f"waiting for approval by peer 2 for prod: coterie approve {view.run[:12]}"
        with pytest.raises(NotAllowed, match=f"can approve or reject {subject}"):
            await harness.service.approve(view.run, None, False, "")
        with pytest.raises(UserError, match="is not waiting for approval"):
            await harness.service.approve(view.run, "other", False, "")
        assert harness.service.get_status().approvals == ()

        populate_stores(harness).environments.set("prod", "", EnvironmentRules(approvers=(key(1).peer_id,)))
        own_run = await harness.service.submit(PUSH)
        assert harness.service.get_status().approvals == (own_run.run,)
        (job,) = (await harness.service.approve(own_run.run, "deploy", True, "no")).jobs
        assert (job.status, job.reason) == ("failure", "rejected: no")


@pytest.mark.slow
async def test_hints_lead_out_when_the_only_approver_was_removed(tmp_path: Path) -> None:
    _, harness = make_two_member_harness(tmp_path)
    environments = populate_stores(harness).environments
    environments.set("prod", "", EnvironmentRules(approvers=(key(2).peer_id,)))
    async with harness.peer_harness.start():
        service = harness.service
        run = (await service.submit(PUSH)).run
        await harness.peer_harness.peer.remove(key(2).peer_id, None, "lost")
        with pytest.raises(NotAllowed, match="no approver of prod is still a member") as refusal:
            await service.approve(run, None, False, "")
        assert f"run `coterie cancel {run[:12]}`, and start a new run" in refusal.value.hint
        assert service.run(run).jobs[0].reason.endswith(refusal.value.hint)
        assert "approvers" in [check.name for check in HealthChecks(service).run_checks().checks]

        environments.set("prod", "", EnvironmentRules(approvers=(key(1).peer_id,)))
        await service.cancel(run, "")
        new_run = await service.submit(PUSH)
        assert service.get_status().approvals == (new_run.run,)
        assert "approvers" not in [check.name for check in HealthChecks(service).run_checks().checks]


PIPELINE = """
on: push
jobs:
  build: {runs-on: ubuntu-latest, outputs: {to: prod}, steps: [{run: make}]}
  deploy:
    runs-on: ubuntu-latest
    strategy: {matrix: {to: [staging, Prod]}}
    environment: ${{ matrix.to }}
    steps: [{run: ./deploy}]
  late: {needs: build, runs-on: ubuntu-latest, environment: '${{ needs.build.outputs.to }}', steps: [{run: ./deploy}]}
"""


@pytest.mark.parametrize(
    ("rules", "is_added", "expected"),
    [
        (MAIN, False, []),
        (EnvironmentRules(protected=True), False, ["deploy (Prod)", "late (...)"]),
        (MAIN, True, ["deploy (staging)", "deploy (Prod)", "late (...)"]),
        (EnvironmentRules(protected=False), True, ["deploy (staging)", "late (...)"]),
    ],
)
async def test_jobs_that_may_use_a_protected_environment_are_marked(
    tmp_path: Path, rules: EnvironmentRules, is_added: bool, expected: list[str]
) -> None:
    harness = ServiceHarness(tmp_path)
    harness.service.values.environments.set("prod", "", rules)
    assert EnvironmentStore(tmp_path / "environments.json").get_rules() == {"prod": rules}
    provenance = Provenance("app", "git", "", is_added=is_added)
    op = await harness.submitter.build_op(replace(PUSH, text=PIPELINE), None, provenance=provenance)
    assert [task.id for task in op.tasks if task.protected] == expected
    op = await harness.submitter.build_op(replace(PUSH, placement="run"), None, provenance=provenance)
    assert op.tasks[0].protected == ("deploy (Prod)" in expected)


async def test_rerun_is_protected_if_its_environment_has_been_marked_since(tmp_path: Path) -> None:
    harness = ServiceHarness(tmp_path, slots=0)
    async with harness.peer_harness.start():
        run = (await harness.service.submit(PUSH)).run
        await harness.service.cancel(run, "")
        harness.service.values.environments.set("prod", "", EnvironmentRules(protected=True))
        rerun = harness.peer_harness.replica.runs.get(RunId((await harness.service.rerun(run, RerunRequest())).run))
        assert rerun is not None
        assert rerun.specs["deploy"].protected
