"""Environments with rules, from what the user sets to the runs that are submitted."""

from dataclasses import replace
from pathlib import Path

import pytest

from coterie.cluster.requests import RegisterRequest, SubmitRequest, TriggerRequest
from coterie.cluster.secrets.environment_store import EnvironmentStore
from coterie.cluster.secrets.value_store import ValueStores
from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.cluster.views import EnvironmentView
from coterie_protocols.errors import NotAllowed, NotFound, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.workflow.document import decode_submission_untrusted
from coterie_protocols.workflow.environments import EnvironmentRules
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.sealed_secrets import open_sealed_untrusted
from coterie_protocols.workflow.secret_validation import BadValue
from protocols.building import Pen, key
from support.service_harness import ServiceHarness, make_two_member_harness

DEPLOYS = """
on: [push, pull_request, workflow_dispatch]
jobs:
  deploy:
    runs-on: ubuntu-latest
    environment: prod
    steps: [{run: 'echo "${{ secrets.KEY }} ${{ secrets.TOKEN }} ${{ vars.WHERE }}"'}]
"""
PUSH = SubmitRequest("ci.yml", DEPLOYS, "push", git={"ref": "refs/heads/main", "ref_name": "main"})
REQUEST = {"head": {"repo": {"full_name": "eve/app"}}, "base": {"repo": {"full_name": "acme/app"}}}
FORK = {"action": "opened", "pull_request": REQUEST}
MAIN = EnvironmentRules(("main",))


def stocked(house: ServiceHarness) -> ValueStores:
    values = house.service.values
    values.secrets.set("KEY", "prod", "1")
    values.secrets.set("TOKEN", "", "2")
    values.variables.set("WHERE", "prod", "here")
    return values


def submission_of(house: ServiceHarness, run: str) -> Submission:
    found = next(each for each in house.peer_harness.replica.state.runs if each.id == run)
    assert found.submission is not None
    return decode_submission_untrusted(house.blobs.get_path(found.submission.op.plan).read_bytes())


def secrets_of(house: ServiceHarness, submission: Submission) -> dict[str, dict[str, str]]:
    if not submission.secrets:
        return {}
    opened = open_sealed_untrusted(submission.secrets, house.peer_harness.key.peer_id, house.peer_harness.key)
    return {name: dict(inner) for name, inner in opened.items()}


def test_rules_outlive_the_daemon_and_the_narrowest_hold(tmp_path: Path) -> None:
    store = EnvironmentStore(tmp_path / "environments.json")
    assert store.set("Prod", "", MAIN) == ("", "prod")
    own = EnvironmentRules((), ("v*",), (PeerId("anna"),))
    assert store.set("prod", "git@github.com:Acme/App.git", own) == ("github.com/acme/app", "prod")
    again = EnvironmentStore(tmp_path / "environments.json")
    assert again.get_rules() == again.get_rules(["/srv/web"]) == {"prod": MAIN}
    assert again.get_rules(["github.com/acme/app", "/srv/app"]) == {"prod": own}
    again.remove("PROD", "github.com/acme/app")
    assert again.list() == (("", "prod", MAIN),)
    with pytest.raises(NotFound, match="has no rules"):
        again.remove("test")


@pytest.mark.parametrize(
    ("name", "rules"),
    [("", MAIN), ("x" * 201, MAIN), ("prod", EnvironmentRules()), ("prod", EnvironmentRules(("[a",)))],
)
def test_rules_that_say_nothing_are_refused(tmp_path: Path, name: str, rules: EnvironmentRules) -> None:
    store = EnvironmentStore(tmp_path / "environments.json")
    with pytest.raises(BadValue):
        store.set(name, "", rules)
    assert store.list() == ()


async def test_the_secrets_of_an_environment_stay_here_where_its_rules_say_so(tmp_path: Path) -> None:
    house = ServiceHarness(tmp_path, slots=0)
    stocked(house).environments.set("prod", "", MAIN)
    side = {"ref": "refs/heads/side", "ref_name": "side"}
    async with house.peer_harness.start():
        for request, secrets, variables, closed in (
            (PUSH, {"": {"TOKEN": "2"}, "prod": {"KEY": "1"}}, {"prod": {"WHERE": "here"}}, ""),
            (replace(PUSH, git=side), {"": {"TOKEN": "2"}}, {}, "this run is of the branch side"),
            (replace(PUSH, event="pull_request", payload=FORK), {}, {}, "closed to pull requests of forks"),
            (
                replace(PUSH, event="pull_request", payload=FORK, secrets={"TOKEN": "by hand"}),
                {"": {"TOKEN": "by hand"}},
                {},
                "closed to pull requests of forks",
            ),
        ):
            found = submission_of(house, (await house.service.submit(request)).run)
            assert secrets_of(house, found) == secrets
            assert {name: inner for name, inner in found.variables.items() if inner} == variables
            assert closed in found.environments.get("prod", "")


async def test_who_starts_a_registered_workflow_heeds_the_rules_that_it_was_registered_with(tmp_path: Path) -> None:
    house = ServiceHarness(tmp_path, slots=0)
    stocked(house).environments.set("prod", "", MAIN)
    home = house.peer_harness
    registered = WorkflowRegistry(home.peer, house.blobs, home.blob_fetcher, home.key, house.submitter)
    async with home.start():
        await registered.register(RegisterRequest(replace(PUSH, event=""), "deploy"))
        for event, payload, names in (
            ("push", {"ref": "refs/heads/main"}, {"", "prod"}),
            ("push", {"ref": "refs/heads/side"}, {""}),
            ("pull_request", FORK, set[str]()),
        ):
            (outcome,) = await registered.trigger(TriggerRequest(event, payload, {}, None))
            assert outcome.run is not None, outcome.reason
            assert secrets_of(house, submission_of(house, outcome.run)).keys() == names


async def test_approvers_are_members_that_may_work(tmp_path: Path) -> None:
    pen = Pen()
    pen.join(2)
    pen.join(3, "observe")
    house = ServiceHarness(tmp_path, pen)
    async with house.peer_harness.start():
        wanted = EnvironmentView("prod", "", ("main",), (), (key(2).peer_id, "peer 2"))
        assert house.service.environments.set(wanted).approvers == (key(2).peer_id,)
        for approver, why in (("nobody", "no member"), ("peer 3", "role work")):
            with pytest.raises(UserError, match=why):
                house.service.environments.set(replace(wanted, approvers=(approver,)))


async def test_a_machine_can_name_itself_as_approver(tmp_path: Path) -> None:
    house = ServiceHarness(tmp_path)
    house.peer_harness.replica.scheduler.name = "desk"
    async with house.peer_harness.start():
        wanted = EnvironmentView("prod", "", (), (), ("desk",))
        assert house.service.environments.set(wanted).approvers == (key(1).peer_id,)


async def test_only_who_is_named_can_approve_and_all_see_who_that_is(tmp_path: Path) -> None:
    _, house = make_two_member_harness(tmp_path)
    stocked(house).environments.set("prod", "", EnvironmentRules(approvers=(key(2).peer_id,)))
    async with house.peer_harness.start():
        view = await house.service.submit(PUSH)
        (job,) = view.jobs
        assert (job.status, job.approvers, job.labels) == ("waiting", (key(2).peer_id,), ())
        assert job.reason == f"needs approval by peer 2: coterie approve {view.run[:12]}"
        with pytest.raises(NotAllowed, match="may decide about deploy"):
            await house.service.approve(view.run, None, False, "")
        with pytest.raises(UserError, match="waits for no approval"):
            await house.service.approve(view.run, "other", False, "")
        assert house.service.get_status().approvals == ()

        stocked(house).environments.set("prod", "", EnvironmentRules(approvers=(key(1).peer_id,)))
        mine = await house.service.submit(PUSH)
        assert house.service.get_status().approvals == (mine.run,)
        (job,) = (await house.service.approve(mine.run, "deploy", True, "no")).jobs
        assert (job.status, job.reason) == ("failure", "rejected: no")
