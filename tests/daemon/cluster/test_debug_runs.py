"""The restrictions of debug runs, and who may attach to their paused jobs."""

from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest
import trio
import trio.testing
from trio.testing import MockClock

from coterie.cluster.audit_log import JobAuditLog
from coterie.cluster.debugging.paused_jobs import PausedJobs
from coterie.cluster.debugging.tunnels import ShellTunnels
from coterie.cluster.repository_records import save_repository
from coterie.cluster.requests import RerunRequest, SubmitRequest
from coterie.cluster.secrets.views import EnvironmentView
from coterie.forge.reporting.commit_runs import find_commit, list_commit_runs
from coterie.formats.debug_protocol import Data, DebugChannel, Describe, OpenShell, Pause, Request, RunCommand
from coterie.node.store.blobs import BlobStore
from coterie_protocols.clock.op_encoding import op_to_value
from coterie_protocols.clock.ops import RULES_V3, Note, Rerun, RunFacts, RunId, Submit, TriggerKey
from coterie_protocols.effects import StartTask
from coterie_protocols.errors import NotAllowed, UserError
from coterie_protocols.names import RELEASE_LABEL
from coterie_protocols.policy import ALLOW_ALL, Policy, find_policy_violation, parse_policy_untrusted, policy_to_value
from coterie_protocols.scheduling.claims.task_facts import collect_task_facts
from coterie_protocols.scheduling.notes import PAUSES_TOPIC
from coterie_protocols.scheduling.pauses import CLAIM_CHARS, PauseNote, encode_pause, format_pause_key
from coterie_protocols.scheduling.runs.reruns import get_reused_results
from coterie_protocols.workflow.authority.environments import get_denial_reason
from coterie_protocols.workflow.run_metadata import RunMetadata
from daemon.cluster.test_shared_values import ADMIN, APP, FETCHED, PUSH, SUBMITTER, WORKER, Member, Team
from protocols.builders import EventBuilder, claim, done, key, run_of, submit
from support.service_harness import REQUEST, ServiceHarness

DEBUG = replace(submit(), facts=RunFacts(pause_s=60), rules=RULES_V3)
SHA = "1" * 40
PLAIN = replace(PUSH, text=PUSH.text.replace("    environment: prod\n", ""), git=PUSH.git | RunMetadata(sha=SHA))


@pytest.fixture
async def team(tmp_path: Path) -> Team:
    """A coterie of current members with an added repository."""
    team = Team(tmp_path)
    for number in (WORKER, SUBMITTER):
        async with team.start(number):
            await trio.testing.wait_all_tasks_blocked()
    async with team.start(ADMIN) as admin:
        await save_repository(admin.harness.service.peer.node, APP)
    return team


def get_op(harness: ServiceHarness, run: str) -> Submit:
    return harness.peer_harness.replica.runs.get(RunId(run)).submission.op


async def poll(member: Member, request: SubmitRequest) -> RunId:
    """Submit a run as a poller does, and cancel it."""
    trigger = TriggerKey("app-id/ci.yml", f"push/refs/heads/main/{SHA}")
    run = await member.harness.service.peer.node.submit(
        await member.harness.submitter.build_op(request, None, trigger, FETCHED)
    )
    await member.harness.service.cancel(run, "")
    return run


async def test_a_debug_rerun_has_its_requesters_secrets_and_reports_nothing(
    team: Team, autojump_clock: MockClock
) -> None:
    async with team.start(ADMIN) as admin:
        await admin.shared.set_value("secret", APP.name, "", "token", "shared")
        first = await poll(admin, replace(PLAIN, secrets={"KEY": "only the poller has this"}))
        assert admin.start_job(first)[1].keys() == {"KEY", "TOKEN"}
        run = (await admin.harness.service.rerun(first, RerunRequest(failed=True, pause_s=60))).run
        assert admin.start_job(run)[1] == {"TOKEN": "shared"}
        assert admin.read_plan(run).git.provenance == replace(FETCHED, is_fetched=False)
        replica = admin.harness.peer_harness.replica
        queries = replica.runs, replica.coterie.repositories
        commit = find_commit(replica.runs.get(first), *queries)
        assert [reported.id for reported in list_commit_runs(commit, *queries)] == [first]
        assert find_commit(replica.runs.get(run), *queries) is None
        # A rerun of the debug run repeats the real one.
        await admin.harness.service.cancel(run, "")
        again = await admin.harness.service.rerun(run, RerunRequest(failed=True))
        assert (again.rerun_of, again.is_trial, admin.read_plan(again.run)) == (first, False, admin.read_plan(first))


@pytest.mark.parametrize("environment", ["prod", "${{ 'prod' }}"])
@pytest.mark.parametrize("approvers", [None, (key(ADMIN).peer_id,)])
async def test_a_debug_run_is_denied_protected_environments(
    team: Team, environment: str, approvers: tuple[str, ...] | None, autojump_clock: MockClock
) -> None:
    request = replace(PUSH, text=PUSH.text.replace("prod", environment))
    async with team.start(ADMIN) as admin:
        if approvers:
            await admin.shared.set_environment(EnvironmentView("prod", "", (), (), approvers))
        first, service = await poll(admin, request), admin.harness.service
        assert get_op(admin.harness, first).tasks[0].protected
        for run in (
            await service.rerun(first, RerunRequest(pause_s=60)),
            await service.submit(replace(request, pause_s=60)),
        ):
            plan, (task,) = admin.read_plan(run.run), get_op(admin.harness, run.run).tasks
            assert "a debug run cannot use" in get_denial_reason(plan, plan.plan.jobs[0], ("prod",))
            assert (task.protected, run.jobs[0].approvers) == (False, ())


async def test_the_jobs_machine_denies_an_environment_that_the_submitter_did_not(
    team: Team, autojump_clock: MockClock
) -> None:
    async with team.start(ADMIN) as admin:
        await admin.shared.set_value("secret", "", "prod", "key", "production")
        run = await admin.submit(replace(PUSH, pause_s=60))
        reason, secrets = admin.start_job(run, replace(admin.read_plan(run), environments={}))
        assert (reason, secrets) == ("a debug run cannot use the environment prod, which is protected or has rules", {})


async def test_an_unprotected_environment_can_be_debugged(team: Team, autojump_clock: MockClock) -> None:
    async with team.start(ADMIN) as admin:
        await admin.shared.set_environment(EnvironmentView("prod", "", (), (), (), protected=False))
        assert admin.start_job(await admin.submit(replace(PUSH, pause_s=60)))[0] == ""


async def test_a_debug_run_is_marked_and_is_no_rerun(team: Team, tmp_path: Path, autojump_clock: MockClock) -> None:
    async with team.start(ADMIN) as admin:
        run = await admin.harness.service.submit(replace(REQUEST, pause_s=60))
        assert all(RELEASE_LABEL in task.labels and not task.fail_fast for task in get_op(admin.harness, run.run).tasks)
        with pytest.raises(UserError, match="at-most-once"):
            await admin.submit(replace(REQUEST, pause_s=60, care="at-most-once"))
    assert "rerun" not in op_to_value(replace(DEBUG, rerun=Rerun(run.run, 2)))


def test_a_debug_run_is_a_trial_run_whose_results_are_never_reused(tmp_path: Path) -> None:
    """Notifications and `workflow_run` ignore trial runs. The submitter here has not marked the run as one."""
    history = EventBuilder()
    first = run_of(history.write(1, DEBUG))
    history.write(1, done(first, history.write(1, claim(first))))
    second = run_of(history.write(1, replace(submit(), rerun=Rerun(first, 2, failed=True))))
    state = ServiceHarness(tmp_path, history).peer_harness.replica.state
    assert (state.run(first).origin.is_trial, get_reused_results(state.run(second), state)) == (True, {})


def test_a_machine_that_forbids_shells_is_not_assigned_debug_runs() -> None:
    policy = parse_policy_untrusted(policy_to_value(Policy(shells=False)))
    denials = [find_policy_violation(policy, collect_task_facts(op, (), op.tasks[0])) for op in (submit(), DEBUG)]
    assert denials == ["", "it belongs to a debug run, and `shells` is false"]


@dataclass
class FakeJob:
    """A paused job that admits `request` and then serves it forever."""

    request: Request = field(default_factory=OpenShell)
    abandoned: str = ""

    def describe(self) -> Pause:
        return Pause("t", "Test " + "é" * 300, remaining_s=60)

    async def serve(self, stream: trio.abc.Stream, admit: Callable[[Request], None]) -> None:
        admit(self.request)
        await trio.sleep_forever()

    def abandon(self, reason: str) -> None:
        self.abandoned = reason


@dataclass
class Machine:
    """Member 1, an admin, on which a job of member 2 is paused. Member 3 has the same roles as member 2."""

    harness: ServiceHarness
    task: StartTask
    job: FakeJob = field(default_factory=FakeJob)
    policy: Policy = ALLOW_ALL
    paused_jobs: PausedJobs = field(init=False)

    @property
    def pause(self) -> str:
        return self.harness.service.get_status().pauses[0].id


@asynccontextmanager
async def pause_job(directory: Path, op: Submit = DEBUG) -> AsyncGenerator[Machine]:
    history = EventBuilder()
    for number in (2, 3):
        history.join(number, "submit", "work")
    with closing(BlobStore(directory / "blobs", 1000)) as blobs:
        history.write(2, replace(op, plan=blobs.put(b"plan"), source=None))
    harness = ServiceHarness(directory, history)
    peer = harness.peer_harness
    async with peer.start() as nursery:
        await peer.runner.wait_until_started(1)
        machine = Machine(harness, peer.runner.started[0])
        audit_log = JobAuditLog(directory / "audit", lambda: 0)
        machine.paused_jobs = PausedJobs(peer.peer.node, audit_log, lambda: machine.policy, lambda: 0, harness.stopping)
        nursery.start_soon(machine.paused_jobs.run)
        if debugger := machine.paused_jobs.create_debugger(machine.task, 60):
            assert debugger.is_touched, "no job of a debug run saves caches"
            debugger.on_paused(machine.job)
        await trio.sleep(1)
        yield machine


async def test_only_the_requester_and_admins_attach_and_each_use_is_recorded(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with pause_job(tmp_path) as machine:
        tunnels = ShellTunnels(machine.paused_jobs, None)
        for number, request in ((3, OpenShell()), (2, Describe()), (2, OpenShell()), (1, RunCommand(("ls", "a b")))):
            machine.job.request, (client, server) = request, trio.testing.memory_stream_pair()
            await DebugChannel(client).send(Data(machine.pause.encode()))
            with trio.move_on_after(1) as session:
                await tunnels.handle_stream(key(number).peer_id, server)
            assert session.cancelled_caught == (number != 3)
        records = [(shell.member, shell.action) for shell in machine.paused_jobs.audit_log.list_shells("", 9)]
        assert records == [(key(1).peer_id, "command: ls 'a b'"), (key(2).peer_id, "shell")]


async def test_a_session_ends_when_its_member_loses_the_role(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with pause_job(tmp_path) as machine:
        with trio.fail_after(10):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(machine.paused_jobs.serve, key(2).peer_id, machine.pause, None)
                await trio.sleep(1)
                assert nursery.child_tasks
                await machine.harness.service.peer.set_roles(key(2).peer_id, frozenset({"work"}))


@pytest.mark.parametrize("policy", [Policy(shells=False), Policy(submitters=(key(2).peer_id,))])
async def test_the_policy_also_binds_an_admin(tmp_path: Path, policy: Policy, autojump_clock: MockClock) -> None:
    async with pause_job(tmp_path) as machine:
        machine.policy = policy
        with pytest.raises(NotAllowed, match="the policy of"):
            machine.paused_jobs.authorize(key(1).peer_id, machine.pause)


async def test_a_job_does_not_pause_if_only_its_plan_is_marked(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with pause_job(tmp_path, submit()) as machine:
        assert machine.paused_jobs.create_debugger(machine.task, 60) is None


async def test_a_job_that_pauses_while_another_is_being_listed_is_listed_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    async with pause_job(tmp_path) as machine:
        node, late_jobs = machine.paused_jobs.node, [FakeJob()]
        write_notes = node.write_notes

        async def write_then_pause(topic: str, notes: dict[str, str]) -> None:
            await write_notes(topic, notes)
            if late_jobs:
                machine.paused_jobs.add(machine.task, late_jobs.pop())

        monkeypatch.setattr(node, "write_notes", write_then_pause)
        machine.paused_jobs.add(machine.task, FakeJob())
        await trio.testing.wait_all_tasks_blocked()
        await trio.sleep(0.01)
        assert len(machine.harness.service.get_status().pauses) == 3


async def test_a_drain_ends_a_pause(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with pause_job(tmp_path) as machine:
        await trio.sleep(600)
        assert machine.harness.service.run(machine.task.run).jobs[0].pauses, "the job keeps its lease"
        await machine.harness.service.peer.drain(key(1).peer_id, on=True, keep=False)
        await trio.sleep(1)
        assert machine.job.abandoned == "the machine is draining"


@pytest.mark.parametrize(("author", "is_listed"), [(2, True), (3, False)])
async def test_only_the_holder_of_a_claim_can_list_a_pause(tmp_path: Path, author: int, is_listed: bool) -> None:
    history = EventBuilder()
    for number in (2, 3):
        history.join(number, "work")
    run = run_of(history.write(1, DEBUG))
    text = encode_pause(PauseNote("id", run, history.write(2, claim(run)).cid[-CLAIM_CHARS:], 0, "t", "Test"))
    entries = {format_pause_key(0, key(number).peer_id): text for number in (2, 3)}
    history.write(author, Note(PAUSES_TOPIC, {**entries, format_pause_key(1, key(author).peer_id): "[[["}))
    assert bool(ServiceHarness(tmp_path, history).service.get_status().pauses) == is_listed
