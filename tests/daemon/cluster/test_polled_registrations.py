"""Who can read the local secrets of a workflow that a poller registered, and which runs can start it."""

from dataclasses import replace
from pathlib import Path

import pytest
from trio.testing import MockClock, wait_all_tasks_blocked

from coterie.cluster.repository_records import save_repository
from coterie.cluster.requests import RerunRequest, TriggerRequest
from coterie.cluster.triggers.launcher import WorkflowLauncher, read_registration
from coterie_protocols.clock.ops import RunId, Submit
from coterie_protocols.clock.people import UNKNOWN_USER, Person
from coterie_protocols.effects import StartWorkflow
from coterie_protocols.errors import TryLater
from coterie_protocols.scheduling.claims.task_facts import list_requesters
from coterie_protocols.scheduling.triggers.workflow_starter import WORKFLOW_RUN, format_activity_key
from coterie_protocols.sync.messages import VERSION
from coterie_protocols.workflow.authority.environments import is_self_review
from coterie_protocols.workflow.authority.job_authority import get_planned_authority
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secrets.sealed_secrets import parse_recipients_untrusted
from daemon.cluster.test_debug_runs import PLAIN
from daemon.cluster.test_delegation import write_ended
from daemon.cluster.test_rerun_authority import copy_blobs
from daemon.cluster.test_shared_values import ADMIN, APP, PUSH, SUBMITTER, WORKER, Member, Team
from protocols.builders import key

DISCOVERED = replace(APP, mode="discovered")
FETCHED = replace(DISCOVERED.build_provenance(), is_fetched=True)
BUILD = replace(PLAIN, git=PLAIN.git | RunMetadata(origin=APP.name))
FOLLOWER = replace(
    BUILD, text=PUSH.text.replace("[push, pull_request, workflow_dispatch]", "{issues: {}, workflow_run: {}}")
)


@pytest.fixture
async def team(tmp_path: Path) -> Team:
    team = Team(tmp_path)
    team.version = VERSION
    async with team.start(ADMIN) as admin:
        await save_repository(admin.harness.service.peer.node, DISCOVERED)
        admin.harness.service.values.secrets.set("TOKEN", "", "local")
    return team


async def register(member: Member, *, shared: bool) -> None:
    await member.harness.registry.ensure_registered("deploy", FOLLOWER, None, shared=shared, provenance=FETCHED)


def follow(member: Member, run: str) -> Submit | None:
    """Return the run that `member` would start after `run`."""
    peer = member.harness.peer_harness
    registration, plan = peer.replica.coterie.registrations["deploy"], peer.replica.runs.get(run).submission.op.plan
    trigger = format_activity_key("deploy", RunId(run), "completed")
    start = StartWorkflow(registration.op, registration.header.author, trigger, WORKFLOW_RUN, run, "completed", plan)
    return WorkflowLauncher(member.harness.blobs, peer.key).prepare(start, peer.replica)


@pytest.mark.parametrize(("shared", "readers"), [(True, {ADMIN}), (False, {ADMIN, WORKER})])
async def test_only_pollers_can_decrypt_the_local_secrets_of_a_polled_workflow(
    team: Team, shared: bool, readers: set[int], autojump_clock: MockClock
) -> None:
    async with team.start(ADMIN) as admin:
        await register(admin, shared=shared)
        workflow = read_registration(admin.harness.blobs, admin.harness.registry.get_registration("deploy").op.workflow)
    assert parse_recipients_untrusted(workflow.secrets) == {key(number).peer_id for number in readers}


async def test_a_submitter_leaves_a_watched_workflow_to_the_pollers(
    team: Team, tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with team.start(ADMIN) as admin:
        run = await admin.submit(replace(BUILD, text=f"name: build{BUILD.text}"), FETCHED)
        await register(admin, shared=False)
    copy_blobs(tmp_path, ADMIN, SUBMITTER)
    async with team.start(SUBMITTER) as submitter:
        with pytest.raises(TryLater, match="only a poller"):
            follow(submitter, run)
        (outcome,) = await submitter.harness.trigger(TriggerRequest("issues"))
    assert (outcome.run, "secrets that peer 1 registered" in outcome.reason) == (None, True)


async def test_a_submitted_run_starts_no_workflow_run_with_protected_secrets(
    team: Team, tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with team.start(SUBMITTER) as submitter:
        by_submitter = await submitter.submit(BUILD)
        await submitter.harness.service.cancel(by_submitter, "")
    copy_blobs(tmp_path, SUBMITTER, ADMIN)
    async with team.start(ADMIN) as admin:
        by_poller, pushed = await admin.submit(BUILD), await admin.submit(BUILD, FETCHED)
        rerun = (await admin.harness.service.rerun(by_submitter, RerunRequest())).run
        await register(admin, shared=True)
        assert (follow(admin, by_submitter), follow(admin, rerun)) == (None, None)
        for run, is_fetched in ((by_poller, False), (pushed, True)):
            plan = decode_submission_untrusted(admin.harness.blobs.read_bytes(follow(admin, run).plan))
            assert (get_planned_authority(plan).is_fetched, plan.git.is_packed_by_poller) == (is_fetched, True)


async def test_a_workflow_run_counts_as_a_job_of_the_member_that_reran_its_cause(
    team: Team, tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with team.start(ADMIN) as admin:
        pushed = await admin.submit(BUILD, FETCHED)
        await admin.harness.service.cancel(pushed, "")
    copy_blobs(tmp_path, ADMIN, WORKER)
    async with team.start(WORKER) as worker:
        rerun = (await worker.harness.service.rerun(pushed, RerunRequest())).run
        await wait_all_tasks_blocked()
    copy_blobs(tmp_path, WORKER, ADMIN)
    async with team.start(ADMIN) as admin:
        await register(admin, shared=True)
        assert [list_requesters(follow(admin, run)) for run in (pushed, rerun)] == [(), (key(WORKER).peer_id,)]


@pytest.mark.parametrize(
    ("upstream", "expected"),
    [
        (RunMetadata(actor="ada", actor_id="1"), ("ada", "1")),
        (RunMetadata(actor="Ada L."), (UNKNOWN_USER, "")),
        (RunMetadata(actor="desk", requester=key(ADMIN).peer_id), ("desk", "")),
    ],
)
async def test_a_workflow_run_inherits_an_account_but_never_an_authors_name(
    team: Team, upstream: RunMetadata, expected: tuple[str, str], autojump_clock: MockClock
) -> None:
    async with team.start(ADMIN) as admin:
        run = await admin.submit(replace(BUILD, git=BUILD.git | upstream), FETCHED)
        await register(admin, shared=True)
        git = decode_submission_untrusted(admin.harness.blobs.read_bytes(follow(admin, run).plan)).git
    assert (git.actor, git.actor_id) == expected


@pytest.mark.parametrize("mark", ["", "true"])
async def test_a_workflow_run_inherits_the_doubt_about_its_actor(
    team: Team, mark: str, autojump_clock: MockClock
) -> None:
    upstream = RunMetadata(actor="ada", actor_id="1", unconfirmed_actor=mark)
    async with team.start(ADMIN) as admin:
        run = await admin.submit(replace(BUILD, git=BUILD.git | upstream), FETCHED)
        await register(admin, shared=True)
        plan = decode_submission_untrusted(admin.harness.blobs.read_bytes(follow(admin, run).plan))
    assert (plan.git.actor, is_self_review(Person("git.example.org", "2", "bob"), (), plan)) == ("ada", bool(mark))


@pytest.mark.parametrize("second", [None, Person("git.example.org", "2", "bob")])
async def test_everyone_who_reran_a_run_of_a_chain_has_started_the_next_one(
    team: Team, second: Person | None, autojump_clock: MockClock
) -> None:
    ada, cleo = Person("git.example.org", "1", "ada"), Person("git.example.org", "3", "cleo")
    async with team.start(ADMIN) as admin:
        for number in (WORKER, SUBMITTER):
            admin.receive_announcement(number, team.policies[number], VERSION)
        service, runs = admin.harness.service, admin.harness.peer_harness.replica.runs
        op = await admin.harness.submitter.build_op(
            replace(BUILD, text=f"name: build{BUILD.text}"), None, None, FETCHED
        )
        await register(admin, shared=True)
        for person in (ada, second):
            run = await write_ended(admin, replace(op, trigger_key=None))
            repeated = await service.rerun_planner.build_op(runs.get(run), RerunRequest())
            op = follow(admin, await write_ended(admin, replace(repeated, person=person)))
        plan = decode_submission_untrusted(admin.harness.blobs.read_bytes(op.plan))
    people = (ada, replace(ada, login="renamed"), second or ada, cleo)
    assert [is_self_review(person, (), plan) for person in people] == [True, True, True, False]
