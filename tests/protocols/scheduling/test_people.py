"""Tests for ops on behalf of people: whose word counts, and what it can do."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.op_decoding import parse_op_untrusted
from coterie_protocols.clock.op_encoding import op_to_value
from coterie_protocols.clock.ops import Cancel, Register, Rerun, RunFacts, RunId, SetRoles, TriggerKey
from coterie_protocols.clock.people import Person
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.effects import Reply
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.authority.approval import Gate, get_gate
from coterie_protocols.stimuli import ApprovalDecided, RunCancelled, RunSubmitted
from protocols.builders import EventBuilder, claim, done, expand, key, run_of, spec, submit
from protocols.replica_harness import ReplicaHarness, of

ADA = Person("forge.test", "1", "ada")
GATE = "deploy (...)"


def submit_gate(pen: EventBuilder, *approvers: str, by: int = 1, prevents_self_review: bool = False) -> RunId:
    gate = Gate(("production",), tuple(map(PeerId, approvers)), prevents_self_review=prevents_self_review)
    task = spec(GATE, job="deploy", labels=gate.to_labels(), deferred=True)
    assert get_gate(task) == gate
    return run_of(pen.write(by, submit(task)))


def approve(pen: EventBuilder, run: RunId, by: int, person: Person) -> RunId:
    claimed = pen.write(by, claim(run, GATE))
    result = replace(done(run, claimed, task=GATE), person=person)
    pen.write(by, expand(run, claimed, spec("deploy"), task=GATE), result)
    return run


def test_a_members_word_counts_only_while_it_may_vouch() -> None:
    pen = EventBuilder()
    pen.join(2)

    def act() -> tuple[RunId, RunId, RunId]:
        """Member 2 is an approver itself, which must not make up for a missing role."""
        cancelled, gated = run_of(pen.write(1, submit())), submit_gate(pen, ADA.to_approver(), key(2).peer_id)
        pen.write(2, Cancel(cancelled, "", person=ADA))
        return run_of(pen.write(2, replace(submit(), person=ADA))), cancelled, approve(pen, gated, 2, ADA)

    before = act()
    granted = pen.set_roles(1, 2, "submit", "vouch", "work")
    during = act()
    pen.set_roles(1, 2, "submit", "work", after=[granted])
    after, runs = act(), ReplicaHarness(pen, 1).replica.runs
    for ids, person in ((before, None), (during, ADA), (after, None)):
        started, cancelled, gated = map(runs.get, ids)
        assert (runs.get_person(started), runs.get_approver(gated, "deploy")) == (person, person)
        assert (runs.get_cancellation(cancelled) is not None) == (person is not None)


@pytest.mark.parametrize(
    ("approver", "person", "counts"),
    [
        ("user:forge.test/1/old-name", ADA, True),
        ("user:forge.test/2/ada", ADA, False),
        ("user:other.test/1/ada", ADA, False),
        ("team:forge.test/acme/ops", replace(ADA, teams=("acme/ops",)), True),
        ("team:other.test/acme/ops", replace(ADA, teams=("acme/ops",)), False),
        ("team:forge.test/acme/ops", ADA, False),
        (key(1).peer_id, ADA, False),
    ],
)
def test_a_person_approves_only_by_their_id_or_team(approver: str, person: Person, counts: bool) -> None:
    pen = EventBuilder()
    run = approve(pen, submit_gate(pen, approver), 1, person)
    runs = ReplicaHarness(pen, 1).replica.runs
    assert (runs.get_approval(runs.get(run), "deploy") is not None) == counts


def test_nothing_is_written_for_a_person_without_the_role() -> None:
    pen = EventBuilder()
    pen.join(2)
    run = submit_gate(pen, ADA.to_approver())
    stage = ReplicaHarness(pen, 2)
    for request in (
        RunSubmitted(7, replace(submit(), person=ADA)),
        RunCancelled(7, run, "", ADA),
        ApprovalDecided(7, run, GATE, person=ADA),
    ):
        (reply,) = of(stage.handle(request), Reply)
        assert "may not act on behalf" in str(reply.error)


def test_a_member_cannot_approve_what_it_submitted_or_reran() -> None:
    pen = EventBuilder()
    pen.join(2)
    pen.join(3)
    first = submit_gate(pen, *(key(number).peer_id for number in (1, 2, 3)), prevents_self_review=True)
    rerun = run_of(pen.write(2, replace(pen.events[-1].ops[0], rerun=Rerun(first, 2))))
    for me in (1, 2, 3):
        (reply,) = of(ReplicaHarness(pen, me).handle(ApprovalDecided(7, rerun, GATE)), Reply)
        assert reply.error is None if me == 3 else "that they started" in reply.error.message


@pytest.mark.parametrize("event", ["schedule", "workflow_run", "push"])
@pytest.mark.parametrize("occasion", ["EVENT/5f3a", "schedule/0 5 * * */1", "workflow_run/run/completed"])
@pytest.mark.parametrize("claims_fetch", [False, True])
@pytest.mark.parametrize(("starter", "registrant"), [(1, 1), (1, 2), (2, 1)])
def test_only_a_pollers_event_has_no_member_that_started_it(
    event: str, occasion: str, claims_fetch: bool, starter: int, registrant: int
) -> None:
    pen = EventBuilder()
    pen.join(2, "submit")
    op = replace(submit(occasion=TriggerKey("deploy", occasion.replace("EVENT", event))), event=event)
    pen.write(registrant, Register("deploy", op.plan, None, (event,), ()))
    facts = RunFacts(provenance=Provenance("app", "gitea", is_fetched=claims_fetch))
    run = run_of(pen.write(starter, replace(op, facts=facts)))
    runs, is_poller = ReplicaHarness(pen, 1).replica.runs, starter == 1
    if is_poller and claims_fetch:
        expected = []
    elif occasion.startswith("EVENT"):  # as after `coterie trigger`
        expected = [starter]
    else:
        expected = [registrant] if is_poller else [registrant, starter]
    assert runs.list_initiators(runs.get(run)) == tuple(key(number).peer_id for number in expected)


def test_older_releases_read_the_same_ops_without_the_new_keys() -> None:
    roles = SetRoles(key(2).peer_id, ("submit", "vouch", "work"), 0, None)
    cancel = Cancel(RunId("run"), "", person=ADA)
    assert [parse_op_untrusted(op_to_value(op)) for op in (roles, cancel)] == [roles, cancel]
    assert op_to_value(roles) == op_to_value(replace(roles, roles=("submit", "work"))) | {"vouch": True}
    for malformed in (7, {"host": "a"}, {"host": "a", "id": "1", "login": "\x1b[2J"}):
        assert parse_op_untrusted(op_to_value(cancel) | {"person": malformed}) == replace(cancel, person=None)
