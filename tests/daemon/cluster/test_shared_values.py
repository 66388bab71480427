"""Tests for shared secrets, variables and environment rules: who can change them, and which runs receive them."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path
from random import Random

import httpx
import pytest
import trio
from fastapi import FastAPI
from trio.testing import MockClock

from coterie.actions.runner.plans import decrypt_run_values
from coterie.api.routes.secrets import add_environment_routes
from coterie.api.routing import Routes
from coterie.cluster.health_checks import HealthChecks, format_restriction_fix
from coterie.cluster.repository_records import save_repository
from coterie.cluster.requests import RegisterRequest, SubmitRequest, TriggerRequest
from coterie.cluster.secrets.job_values import JobValueResolver
from coterie.cluster.secrets.record_notes import RecordNotes
from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.secrets.shared_store import TAKEOVER_S, SharedStore
from coterie.cluster.secrets.views import EnvironmentView
from coterie_protocols.clock.event import decode_event_untrusted
from coterie_protocols.clock.ops import Note, RunId
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.effects import StartTask
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, NotAllowed, NotARecipient, NotFound, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import ALLOW_ALL, Policy
from coterie_protocols.scheduling.notes import RESEALED_TOPIC_PREFIX, SHARED_TOPIC_PREFIX
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.stimuli import GossipReceived, TaskResult
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import VERSION, Announcement
from coterie_protocols.workflow.authority.environment_rules import EnvironmentRules
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secrets.sealed_secrets import open_sealed_untrusted, seal
from coterie_protocols.workflow.secrets.secret_usage import resolve_for_environment
from coterie_protocols.workflow.secrets.secret_validation import DEPENDABOT_SCOPE, VALUE_BYTES_MAX
from coterie_protocols.workflow.secrets.shared_values import reseal_secret
from protocols.builders import EventBuilder, key
from support.peer_harness import RecordingStore
from support.service_harness import ServiceHarness

ADMIN, WORKER, SUBMITTER, NEWCOMER = 1, 2, 3, 4
APP = Repository("app-id", "git.example.org/acme/app", "added", "gitea")
FETCHED = replace(APP.build_provenance(), is_fetched=True)
DEPLOY = """
on: [push, pull_request, workflow_dispatch]
jobs:
  deploy:
    runs-on: nowhere
    environment: prod
    steps: [{run: 'echo "${{ secrets.KEY }} ${{ secrets.TOKEN }} ${{ vars.REGION }}"'}]
"""
ONLY_DOCS = Policy(repositories=("git.example.org/acme/docs",))
_NUMBERS = count(1)
PUSH = SubmitRequest("ci.yml", DEPLOY, "push", git=RunMetadata(ref="refs/heads/main"), repositories=(APP.name,))


@dataclass
class Member:
    """A running member with its shared value service."""

    harness: ServiceHarness
    store: SharedStore
    shared: SharedValueService

    def receive_announcement(self, number: int, policy: Policy, version: int = VERSION) -> None:
        peer = self.harness.peer_harness
        announcement = Announcement(
            1, next(_NUMBERS), f"peer {number}", (), 1, False, (), (), (), bytes(32), (), policy=policy, version=version
        )
        peer.replica.handle(GossipReceived(key(number).peer_id, encode_message(announcement)), peer.peer.node.now())

    def list_recipients(self, name: str) -> set[int]:
        (record,) = (record for record in self.store.records.read_all().values() if record.name == name)
        return {number for number in range(1, 5) if key(number).peer_id in self.store.get_recipients(record)}

    def decrypt_all(self) -> dict[str, str | None]:
        return {record.name: self.store.decrypt(record) for record in self.store.records.read_all().values()}

    async def submit(self, request: SubmitRequest = PUSH, provenance: Provenance | None = None) -> RunId:
        op = await self.harness.submitter.build_op(request, None, provenance=provenance)
        return await self.harness.service.peer.node.submit(op)

    def read_plan(self, run_id: str) -> Submission:
        run = self.harness.peer_harness.replica.runs.get(RunId(run_id))
        assert run is not None
        assert run.submission is not None
        return decode_submission_untrusted(self.harness.blobs.read_bytes(run.submission.op.plan))

    def start_job(
        self, run_id: str, plan: Submission | None = None, submitter: int = ADMIN
    ) -> tuple[str, dict[str, str]]:
        """Return why the deploy job may not use its environment, and the secrets that it would see here."""
        peer, plan, author = self.harness.peer_harness, plan or self.read_plan(run_id), key(submitter).peer_id
        task = StartTask(
            RunId(run_id), "deploy", "deploy", 1, Cid(""), "job", "", "push", author, Cid(""), None, {}, {}
        )
        sealed = decrypt_run_values(plan, author, peer.key).secrets
        plan, secrets = JobValueResolver(self.store, peer.peer.node).resolve(task, plan, sealed)
        return plan.environments.get("prod", ""), resolve_for_environment(secrets, "prod")


class Team:
    """A coterie whose members run one at a time, each with all events that the others have written."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.history = EventBuilder()
        self.history.join(WORKER, "submit", "work")
        self.history.join(SUBMITTER, "submit")
        self.version = VERSION
        self.policies = dict.fromkeys((ADMIN, WORKER, SUBMITTER), ALLOW_ALL)

    @asynccontextmanager
    async def start(self, number: int) -> AsyncGenerator[Member]:
        """Run a member that has just received the announcements of those in `policies`."""
        (directory := self._directory / str(number)).mkdir(exist_ok=True)
        harness = ServiceHarness(directory, self.history, number, version=self.version)
        peer, recorder = harness.peer_harness, harness.peer_harness.store
        store = SharedStore(peer.replica, peer.key)
        async with peer.start() as nursery:
            nursery.start_soon(store.reseal_forever, peer.peer.node)
            member = Member(
                harness, store, SharedValueService(peer.peer.node, store, harness.service.values, lambda: 1)
            )
            for other in self.policies.keys() - {number}:
                member.receive_announcement(other, self.policies[other])
            yield member
        self._adopt(recorder)

    def _adopt(self, store: RecordingStore) -> None:
        known = {event.cid for event in self.history.events}
        for event in map(decode_event_untrusted, store.replay()):
            if event.cid not in known:
                self.history.events.append(event)
                self.history.last[event.header.author] = event


@pytest.fixture
async def team(tmp_path: Path) -> Team:
    team = Team(tmp_path)
    async with team.start(ADMIN) as admin:
        await save_repository(admin.harness.service.peer.node, APP)
        await admin.shared.set_value("secret", APP.name, "", "token", "first")
    return team


async def test_shared_secrets_are_readable_only_by_workers_and_admins(team: Team, autojump_clock: MockClock) -> None:
    assert not any(b"first" in event.data for event in team.history.events)
    for number, value in ((WORKER, "first"), (SUBMITTER, None)):
        async with team.start(number) as member:
            assert member.decrypt_all() == {"TOKEN": value}
            (view,) = member.shared.list_values("secret")
            assert (view.repository, view.value, view.is_shared) == (APP.name, None, True)


async def test_an_observer_such_as_a_relay_gets_no_secret(team: Team, autojump_clock: MockClock) -> None:
    team.history.join(NEWCOMER, "observe")
    team.policies[NEWCOMER] = ALLOW_ALL
    async with team.start(ADMIN):
        await trio.sleep(5)
    async with team.start(NEWCOMER) as observer:
        assert observer.decrypt_all() == {"TOKEN": None}


async def test_only_an_admin_can_change_shared_values(team: Team, autojump_clock: MockClock) -> None:
    async with team.start(WORKER) as worker:
        with pytest.raises(NotAllowed, match="only an admin"):
            await worker.shared.set_environment(EnvironmentView("prod", "", ("main",), (), ()))
        with pytest.raises(NotAllowed, match="only an admin"):
            await worker.shared.remove("secret", APP.name, "", "TOKEN")
        (record_id,) = worker.store.records.read_all()
    team.history.write(WORKER, Note(f"{SHARED_TOPIC_PREFIX}index", {record_id: ""}))
    async with team.start(ADMIN) as admin:
        assert admin.decrypt_all() == {"TOKEN": "first"}


async def test_secrets_are_reencrypted_when_membership_changes(team: Team, autojump_clock: MockClock) -> None:
    team.history.join(NEWCOMER, "work")
    team.policies[NEWCOMER] = ALLOW_ALL
    async with team.start(NEWCOMER) as newcomer:
        assert newcomer.decrypt_all() == {"TOKEN": None}
    async with team.start(WORKER):  # no admin is online
        await trio.sleep(5)
    async with team.start(NEWCOMER) as newcomer:
        assert newcomer.decrypt_all() == {"TOKEN": "first"}
    team.history.remove(ADMIN, NEWCOMER)
    async with team.start(ADMIN) as admin:
        await trio.sleep(5)
        (record,) = admin.store.records.read_all().values()
        assert admin.store.get_recipients(record) == {key(ADMIN).peer_id, key(WORKER).peer_id}


async def test_a_member_leaves_reencryption_to_a_slow_one_that_precedes_it(
    team: Team, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The other members exist only as announcements, so they would go offline for acknowledging no event.
    monkeypatch.setattr("coterie_protocols.presence.presence.Presence.declare_offline", lambda *_: None)
    names = [f"S{number}" for number in range(9)]
    async with team.start(ADMIN) as admin:
        for name in names:
            await admin.shared.set_value("secret", "", "", name, "value")
    team.history.join(NEWCOMER, "work")
    first, second = sorted((ADMIN, WORKER), key=lambda number: key(number).peer_id)
    async with team.start(second) as member:
        peer = member.harness.service.peer
        await trio.sleep(5)  # until it may write
        for record in member.store.records.read_all().values():  # what `first` would write, at its pace
            for number in (first, NEWCOMER):
                member.receive_announcement(number, ALLOW_ALL)
            await trio.sleep(TAKEOVER_S * 3 / 4)
            assert NEWCOMER not in member.list_recipients(record.name)
            sealed = reseal_secret(
                record.content, record.digest, key(first), member.store.list_readers(record), bytes(88)
            )
            await RecordNotes(peer.replica, RESEALED_TOPIC_PREFIX).write(
                replace(record, content=sealed), peer.node.write_notes
            )


async def test_secrets_follow_the_policies_of_the_members(team: Team, autojump_clock: MockClock) -> None:
    team.history.join(NEWCOMER, "work")
    async with team.start(ADMIN) as admin:
        await admin.shared.set_value("secret", "", "", "KEY", "everywhere")
        assert admin.list_recipients("KEY") == {ADMIN, WORKER}, "the newcomer's policy is unknown"
        for policy, of_repository, of_all in (
            (ONLY_DOCS, {ADMIN}, {ADMIN, NEWCOMER}),
            (Policy(repositories=("git.example.org/acme/*",)), {ADMIN, NEWCOMER}, {ADMIN, NEWCOMER}),
            (Policy(submitters=()), {ADMIN}, {ADMIN}),
        ):
            for _ in range(5):
                admin.receive_announcement(NEWCOMER, policy)
                await trio.sleep(2)
            assert admin.list_recipients("TOKEN") == {WORKER, *of_repository}
            assert admin.list_recipients("KEY") == {WORKER, *of_all}
    team.policies.clear()
    async with team.start(ADMIN) as admin:  # after a restart, with everybody else offline
        await admin.shared.set_value("secret", APP.name, "", "TOKEN", "second")
        await trio.sleep(10)
        assert admin.list_recipients("TOKEN") == {ADMIN, WORKER}


async def test_a_run_does_not_carry_a_secret_to_other_members(team: Team, autojump_clock: MockClock) -> None:
    team.history.join(NEWCOMER, "work")
    team.policies[NEWCOMER], team.version = ONLY_DOCS, VERSION
    async with team.start(ADMIN) as admin:
        plan = admin.read_plan(run := await admin.submit())
        assert (plan.secrets, admin.start_job(run)) == ("", ("", {"TOKEN": "first"}))
    async with team.start(NEWCOMER) as newcomer:
        with pytest.raises(NotARecipient, match="TOKEN is not encrypted for this machine"):
            newcomer.start_job(run, plan)


async def test_a_reencrypted_copy_cannot_change_a_secret(team: Team, autojump_clock: MockClock) -> None:
    async with team.start(WORKER) as worker:
        (record,) = worker.store.records.read_all().values()
        altered = seal(
            {"": {"salt": "", "value": "other"}}, PeerId(record.digest), worker.store.list_readers(record), bytes(88)
        )
        peer = worker.harness.service.peer
        await RecordNotes(peer.replica, RESEALED_TOPIC_PREFIX).write(
            replace(record, content=altered), peer.node.write_notes
        )
        assert worker.decrypt_all() == {"TOKEN": "first"}
        with pytest.raises(BadMessage, match="not sealed by the peer that submitted"):
            open_sealed_untrusted(record.content, key(SUBMITTER).peer_id, key(WORKER))


async def test_values_of_any_size_replace_each_other(team: Team, autojump_clock: MockClock) -> None:
    async with team.start(ADMIN) as admin:
        for value in ("😀" * (VALUE_BYTES_MAX // 4), "", "\0" * VALUE_BYTES_MAX, "short"):
            await admin.shared.set_value("secret", "https://Git.example.org/Acme/app.git", "", "TOKEN", value)
            await admin.shared.set_value("variable", "", "", "REGION", value)
            assert admin.decrypt_all()["TOKEN"] == admin.shared.list_values("variable")[0].value == value
        await admin.shared.remove("secret", APP.name, "", "token")
        assert admin.shared.list_values("secret") == ()
        with pytest.raises(NotFound, match="has not been added"):
            await admin.shared.set_value("secret", "git.example.org/acme/other", "", "TOKEN", "x")


async def test_a_job_sees_the_value_that_is_current_when_it_starts(team: Team, autojump_clock: MockClock) -> None:
    async with team.start(ADMIN) as admin:
        run = await admin.submit(provenance=FETCHED)
        assert admin.start_job(run) == ("", {"TOKEN": "first"})
        await admin.shared.set_value("secret", APP.name, "", "TOKEN", "second")
        await admin.shared.set_value("secret", "", "prod", "KEY", "new")
        assert admin.start_job(run) == ("", {"TOKEN": "second", "KEY": "new"})
        assert admin.start_job(await admin.submit(replace(PUSH, repositories=()))) == ("", {"KEY": "new"})
        await admin.shared.remove("secret", APP.name, "", "TOKEN")
        assert admin.start_job(run) == ("", {"KEY": "new"})


async def test_a_registered_workflow_uses_current_shared_values_in_order_of_precedence(
    team: Team, autojump_clock: MockClock
) -> None:
    async with team.start(ADMIN) as admin:
        harness, local = admin.harness, admin.harness.service.values
        registry = harness.registry
        local.secrets.set("TOKEN", "", "stale")
        local.variables.set("REGION", "", "bound", APP.name)
        await registry.register(RegisterRequest(replace(PUSH, secrets={"key": "explicit"})))
        await admin.shared.set_value("secret", APP.name, "", "TOKEN", "second")
        await admin.shared.set_value("secret", APP.name, "prod", "KEY", "shared")
        await admin.shared.set_value("variable", "", "", "REGION", "everywhere")
        (outcome,) = await harness.trigger(TriggerRequest("workflow_dispatch"))
        assert outcome.run is not None
        assert admin.start_job(outcome.run) == ("", {"TOKEN": "second", "KEY": "explicit"})
        assert admin.read_plan(outcome.run).variables == {"": {"REGION": "bound"}}


async def test_protected_secrets_require_a_commit_that_a_poller_fetched(team: Team, autojump_clock: MockClock) -> None:
    async with team.start(ADMIN) as admin:
        await admin.shared.set_environment(EnvironmentView("prod", APP.name, ("main",), (), ()))
        await admin.shared.set_value("secret", APP.name, "prod", "KEY", "protected")
        assert admin.start_job(await admin.submit(provenance=FETCHED)) == ("", {"TOKEN": "first", "KEY": "protected"})
        for run, reason in (
            (await admin.submit(), "that Coterie fetched"),
            (
                await admin.submit(replace(PUSH, git=RunMetadata(ref="refs/heads/side")), FETCHED),
                "restricted to the branch",
            ),
        ):
            denial, secrets = admin.start_job(run)
            assert (reason in denial, secrets) == (True, {"TOKEN": "first"})
        fork = await admin.submit(replace(PUSH, event="pull_request"), replace(FETCHED, is_fork=True))
        assert admin.start_job(fork)[1] == {}
    async with team.start(SUBMITTER) as submitter:
        run = await submitter.submit(provenance=FETCHED)
        plan = submitter.read_plan(run)
    async with team.start(WORKER) as worker:
        denial, secrets = worker.start_job(run, plan, SUBMITTER)
        assert ("that Coterie fetched" in denial, secrets) == (True, {"TOKEN": "first"})


async def test_a_submit_from_another_machine_cannot_bypass_an_approval(team: Team, autojump_clock: MockClock) -> None:
    async with team.start(SUBMITTER) as submitter:  # like an older release, it knows no rules
        ungated = await submitter.submit()
        plan = submitter.read_plan(ungated)
    async with team.start(ADMIN) as admin:
        await admin.shared.set_environment(EnvironmentView("prod", "", (), (), (key(WORKER).peer_id,)))
        await admin.shared.set_value("secret", "", "prod", "KEY", "protected")
        denial, secrets = admin.start_job(ungated, plan, SUBMITTER)
        assert ("requires approval from peer 2" in denial, secrets) == (True, {"TOKEN": "first"})
    async with team.start(WORKER) as worker:
        own_rules = EnvironmentView("prod", "", ("main",), (), ())
        worker.harness.service.environments.set(own_rules)
        worker.harness.peer_harness.runner.finish("deploy (...)", TaskResult("success"))  # the condition of the job
        run = await worker.submit()
        with trio.fail_after(60), worker.harness.service.watch_changes() as changes:
            while (job := worker.harness.service.run(run).jobs[0]).status in ("queued", "running"):
                await anext(changes)
        assert (job.status, job.approvers) == ("waiting", (key(WORKER).peer_id,))


async def test_local_values_stay_local_until_they_are_shared_with_their_rules(
    team: Team, autojump_clock: MockClock
) -> None:
    async with team.start(ADMIN) as admin:
        local = admin.harness.service.values
        local.secrets.set("KEY", "prod", "protected")
        admin.harness.service.environments.set(EnvironmentView("prod", "", ("main",), (), ()))
        assert not admin.shared.has("secret", "", "prod", "KEY")
        with pytest.raises(UserError, match="stored only on this machine"):
            await admin.shared.share_value("secret", "", "prod", "KEY")
        await admin.shared.share_environment("", "Prod")
        await admin.shared.share_value("secret", "", "prod", "key")
        assert (local.secrets.list(), local.environments.list()) == ((), ())
        assert admin.decrypt_all()["KEY"] == "protected"


async def test_doctor_suggests_protecting_shared_environments(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with Team(tmp_path).start(ADMIN) as admin:
        await save_repository(admin.harness.service.peer.node, APP)
        await admin.shared.set_environment(EnvironmentView("unmarked", "", ("main",), (), ()))
        await admin.shared.set_environment(EnvironmentView("marked", "", ("main",), (), (), protected=False))
        await admin.shared.set_environment(EnvironmentView("default", APP.name, ("main",), (), ()))
        await admin.shared.set_value("secret", "", "secret-only", "KEY", "value")
        checks = HealthChecks(admin.harness.service, sharing=admin.shared).run_checks().checks
    [check] = [check for check in checks if check.name == "environments"]
    assert check.value.endswith("twice, except in added repositories: secret-only and unmarked")


async def test_a_submitted_run_gets_no_shared_secret_of_a_protected_environment(
    team: Team, autojump_clock: MockClock
) -> None:
    async with team.start(ADMIN) as admin:
        await admin.shared.set_value("secret", "", "prod", "KEY", "protected")
        elsewhere = replace(PUSH, repositories=())
        for provenance in (None, replace(APP.build_provenance(), is_added=False)):
            denial, secrets = admin.start_job(await admin.submit(provenance=provenance))
            assert ("--no-protected" in denial, secrets) == (True, {"TOKEN": "first"})
        assert admin.start_job(await admin.submit(replace(PUSH, secrets={"KEY": "own"})))[1]["KEY"] == "own"
        await admin.shared.set_environment(EnvironmentView("prod", "", (), (), (), protected=True))
        assert admin.start_job(await admin.submit(elsewhere))[1] == {}
        await admin.shared.set_environment(EnvironmentView("prod", "", (), (), (), protected=False))
        assert admin.start_job(await admin.submit())[1]["KEY"] == "protected"


async def test_dependabot_gets_only_the_secrets_that_were_released_to_it(team: Team, autojump_clock: MockClock) -> None:
    bump = replace(PUSH, git=RunMetadata(ref="refs/heads/dependabot/pip/trio-1"))
    async with team.start(ADMIN) as admin:
        admin.harness.service.values.secrets.set("KEY", "", "local")
        run = await admin.submit(bump, FETCHED)
        assert admin.start_job(run)[1] == {}
        trusted = await admin.submit(provenance=FETCHED)
        of_an_older_poller = replace(admin.read_plan(run), secrets=admin.read_plan(trusted).secrets)
        assert admin.start_job(run, of_an_older_poller)[1] == {}
        await admin.shared.set_value("secret", APP.name, DEPENDABOT_SCOPE, "TOKEN", "released")
        assert admin.start_job(run)[1] == {"TOKEN": "released"}
        assert admin.start_job(trusted)[1] == {"TOKEN": "first", "KEY": "local"}
        fork = await admin.submit(replace(bump, event="pull_request"), replace(FETCHED, is_fork=True))
        assert admin.start_job(fork)[1] == {}


@pytest.mark.parametrize(("of_secret", "of_rules"), [(APP.name, ""), ("", APP.name), ("", "")])
async def test_rules_and_secrets_cannot_be_shared_separately_in_any_order(
    team: Team, of_secret: str, of_rules: str, autojump_clock: MockClock
) -> None:
    async with team.start(ADMIN) as admin:
        app = FastAPI()
        add_environment_routes(routes := Routes(), admin.harness.service, admin.shared, None)
        routes.add_to(app.router)
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://daemon") as http:
            url, rules = "/v1/environments/prod", {"repository": of_rules, "branches": ["main"]}
            await http.put(url, json={**rules, "shared": False})
            with pytest.raises(UserError, match="stored only on this machine"):
                await admin.shared.set_value("secret", of_secret, "prod", "KEY", "protected")
            await http.delete(url, params={"repository": of_rules})
            await admin.shared.set_value("secret", of_secret, "prod", "KEY", "protected")
            with pytest.raises(UserError, match="would not protect"):
                await http.put(url, json={**rules, "shared": False})
            assert (await http.put(url, json=rules)).json()["is_shared"]
            await http.put(url, json={**rules, "shared": False})
            with pytest.raises(UserError, match="stored only on this machine"):
                await http.delete(url, params={"repository": of_rules})


@pytest.mark.parametrize("shared", [{"protected": False}, {"protected": True}, {"branches": ["*"]}])
async def test_weaker_shared_rules_do_not_stand_in_for_local_ones(
    team: Team, shared: dict[str, object], autojump_clock: MockClock
) -> None:
    async with team.start(ADMIN) as admin:
        app = FastAPI()
        add_environment_routes(routes := Routes(), admin.harness.service, admin.shared, None)
        routes.add_to(app.router)
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://daemon") as http:
            url, local = "/v1/environments/prod", {"repository": APP.name, "branches": ["main"], "shared": False}
            await http.put(url, json={**shared, "shared": True})
            await http.put(url, json=local)
            with pytest.raises(UserError, match="stored only on this machine"):
                await admin.shared.set_value("secret", "", "prod", "KEY", "protected")
            await http.delete(url, params={"repository": APP.name})
            await admin.shared.set_value("secret", "", "prod", "KEY", "protected")
            with pytest.raises(UserError, match="would not protect"):
                await http.put(url, json=local)


async def test_sharing_rules_does_not_lift_them_from_a_repository(team: Team, autojump_clock: MockClock) -> None:
    async with team.start(ADMIN) as admin:
        admin.harness.service.environments.set(EnvironmentView("prod", "", ("main",), (), ()))
        await admin.shared.set_environment(EnvironmentView("prod", APP.name, ("**",), (), ()))
        with pytest.raises(UserError, match="allow more"):
            await admin.shared.share_environment("", "prod")
        await admin.shared.set_environment(EnvironmentView("prod", APP.name, ("main",), (), ()))
        assert (await admin.shared.share_environment("", "prod")).branches == ("main",)


@pytest.mark.parametrize("seed", range(3))
async def test_no_sequence_of_commands_leaves_a_shared_secret_with_weaker_rules(
    team: Team, seed: int, autojump_clock: MockClock
) -> None:
    rng, refused = Random(seed), 0
    async with team.start(ADMIN) as admin:
        app = FastAPI()
        add_environment_routes(routes := Routes(), admin.harness.service, admin.shared, None)
        routes.add_to(app.router)
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://daemon") as http:
            for _ in range(120):
                url, scope, choice = "/v1/environments/prod", rng.choice(("", APP.name)), rng.randrange(8)
                try:
                    if choice < 4:
                        rules = {"repository": scope, "branches": [rng.choice(("main", "**"))], "shared": choice < 2}
                        await http.put(url, json=rules)
                    elif choice == 4:
                        await http.delete(url, params={"repository": scope})
                    elif choice == 5:
                        await admin.shared.share_environment(scope, "prod")
                    elif choice == 6:
                        await admin.shared.set_value("secret", scope, "prod", "KEY", "protected")
                    else:
                        await admin.shared.remove("secret", scope, "prod", "KEY")
                except UserError as error:
                    refused += not isinstance(error, NotFound)
                local = {item.repository: item.branches for item in admin.harness.service.environments.list()}
                shared = {item.repository: item.branches for item in admin.shared.list_environments()}
                secrets = {item.repository for item in admin.shared.list_values("secret") if item.environment == "prod"}
                for repository in (APP.bound_name, "another"):
                    expected = local.get(repository) or local.get("")
                    if expected and secrets & {"", repository}:
                        assert (shared.get(repository) or shared.get("")) == expected
    assert refused


@pytest.mark.parametrize("repository", ["", APP.name])
async def test_sharing_local_rules_drops_no_shared_rule(team: Team, repository: str, autojump_clock: MockClock) -> None:
    async with team.start(ADMIN) as admin:
        service = admin.harness.service
        approvers = (service.get_status().peer,)
        await admin.shared.set_environment(EnvironmentView("prod", "", ("main",), (), ()))
        service.environments.set(EnvironmentView("prod", repository, ("next",), (), ()))
        with pytest.raises(UserError, match="differ"):
            await admin.shared.share_environment(repository, "prod")
        service.environments.set(EnvironmentView("prod", repository, (), (), approvers))
        combined = await admin.shared.share_environment(repository, "prod")
        assert (combined.branches, combined.approvers) == (("main",), approvers)


async def test_the_secrets_for_dependabot_have_no_rules(team: Team, autojump_clock: MockClock) -> None:
    async with team.start(ADMIN) as admin:
        await admin.shared.set_value("secret", "", DEPENDABOT_SCOPE, "NPM", "value")
        app = FastAPI()
        add_environment_routes(routes := Routes(), admin.harness.service, admin.shared, None)
        routes.add_to(app.router)
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://daemon") as http:
            with pytest.raises(UserError, match="is not an environment"):
                await http.put(f"/v1/environments/{DEPENDABOT_SCOPE}", json={"branches": ["main"]})


async def test_doctors_fix_keeps_the_audience_of_a_secret(team: Team, autojump_clock: MockClock) -> None:
    async with team.start(ADMIN) as admin:
        await admin.shared.set_value("secret", "", DEPENDABOT_SCOPE, "NPM", "value")
        await admin.shared.set_value("secret", "", "prod", "KEY", "value")
        fix = format_restriction_fix(admin.shared.list_values("secret"))
    assert "for NPM, add `--dependabot`" in fix
    assert "for KEY, add `--environment prod`" in fix


async def test_a_forks_container_job_is_not_said_to_lack_only_an_engine(team: Team, autojump_clock: MockClock) -> None:
    text = "on: pull_request\njobs: {a: {runs-on: self-hosted, container: alpine, steps: [{run: make}]}}"
    async with team.start(ADMIN) as admin:
        for is_fork in (False, True):
            run = await admin.submit(replace(PUSH, text=text, event="pull_request"), replace(FETCHED, is_fork=is_fork))
            (job,) = admin.harness.service.run(run).jobs
            reasons = (job.reason, *(obstacle.why for obstacle in job.refused_by))
            assert {"cannot confine containers" in reason for reason in reasons} == {is_fork}


async def test_a_simulated_pull_request_target_on_dependabots_branch_is_untrusted(
    team: Team, autojump_clock: MockClock
) -> None:
    git = RunMetadata(sha="1" * 40, ref="refs/heads/dependabot/pip/z", ref_name="dependabot/pip/z")
    text = DEPLOY.replace("pull_request", "pull_request_target")
    async with team.start(ADMIN) as admin:
        run = await admin.submit(replace(PUSH, text=text, event="pull_request_target", git=git))
        assert admin.start_job(run)[1] == {}


async def test_doctor_reports_local_rules_for_shared_secrets(team: Team, autojump_clock: MockClock) -> None:
    async with team.start(ADMIN) as admin:
        await admin.shared.set_value("secret", APP.name, "prod", "KEY", "protected")
        admin.harness.service.values.environments.set("prod", "", EnvironmentRules(("main",)))  # as 0.3.0 allowed
        checks = HealthChecks(admin.harness.service, sharing=admin.shared).run_checks().checks
    assert [check.fix for check in checks if check.level == "fail"] == ["run `coterie environment share prod`"]


async def test_doctor_does_not_advise_sharing_rules_that_conflict(team: Team, autojump_clock: MockClock) -> None:
    async with team.start(ADMIN) as admin:
        local = admin.harness.service.values.environments
        local.set("prod", "", EnvironmentRules(("stable",)))
        await admin.shared.share_environment("", "prod")
        await admin.shared.set_value("secret", APP.name, "prod", "KEY", "protected")
        local.set("prod", "", EnvironmentRules(("main",)))
        checks = HealthChecks(admin.harness.service, sharing=admin.shared).run_checks().checks
    [fix] = [check.fix for check in checks if check.level == "fail"]
    assert "`coterie environment set` with --shared" in fix


async def test_local_rules_of_a_repository_that_is_not_added_yet_are_not_left_behind(
    team: Team, autojump_clock: MockClock
) -> None:
    later = "git.example.org/acme/later"
    async with team.start(ADMIN) as admin:
        local = admin.harness.service.values.environments
        local.set("prod", later, EnvironmentRules(("main",)))
        await admin.shared.set_value("secret", APP.name, "prod", "KEY", "of another repository")
        with pytest.raises(UserError, match="stored only on this machine"):
            await admin.shared.set_value("secret", "", "prod", "KEY", "protected")
        local.remove("prod", later)
        await admin.shared.set_value("secret", "", "prod", "KEY", "protected")
        assert admin.shared.should_share_rules(later, "prod")
        with pytest.raises(UserError, match="would not protect"):
            admin.shared.require_local_rules_allowed(later, "prod")


async def test_a_member_that_cannot_protect_a_shared_secret_is_sent_to_an_admin(
    team: Team, autojump_clock: MockClock
) -> None:
    async with team.start(ADMIN) as admin:
        await admin.shared.set_value("secret", "", "prod", "KEY", "protected")
    async with team.start(WORKER) as worker:
        with pytest.raises(NotAllowed) as shared:
            await worker.shared.set_environment(EnvironmentView("prod", "", ("main",), (), ()))
        with pytest.raises(UserError) as local:
            worker.shared.require_local_rules_allowed("", "prod")
    assert all("an admin" in error.value.hint and "--local" not in error.value.hint for error in (shared, local))
