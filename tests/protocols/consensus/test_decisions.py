"""Tests which decisions count, and that votes survive a restart."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.decisions import (
    Ballot,
    Decision,
    Ending,
    Result,
    Seal,
    Slot,
    VoterChange,
    compute_task_key,
)
from coterie_protocols.clock.op_limits import find_op_error
from coterie_protocols.clock.ops import RULES_V3, TASKS_MAX, RunId
from coterie_protocols.consensus.certificates import build_vote_message
from coterie_protocols.consensus.paxos import Acceptor
from coterie_protocols.replica.finality.promises import Promises
from protocols.builders import EventBuilder, key, run_of, submit
from protocols.consensus.samples import BALLOT, SLOT, VALUES
from protocols.replica_harness import ReplicaHarness

VOTERS = tuple(key(number).peer_id for number in (1, 2, 3))
OBSERVER = 4


def sign(pen: EventBuilder, op: Decision, *signers: int | None) -> Decision:
    message = build_vote_message(pen.coterie, op.slot, op.epoch, op.ballot, op.value)
    return replace(op, signatures=tuple(b"" if number is None else key(number).sign(message) for number in signers))


@pytest.mark.parametrize(
    ("epoch", "signers", "is_final"),
    [
        (1, (None, 2, 3), True),
        (1, (1, None, None), False),
        (1, (1, 1, 1), False),
        (1, (1, OBSERVER, None), False),
        (0, (1,), False),
        (2, (1, 2, 3), False),
    ],
    ids=["quorum", "minority", "one voter thrice", "not a voter", "earlier voters", "unknown epoch"],
)
@pytest.mark.parametrize("voters_arrive_last", [False, True])
def test_a_seal_needs_a_quorum_of_the_runs_voters(
    epoch: int, signers: tuple[int | None, ...], is_final: bool, voters_arrive_last: bool
) -> None:
    pen = EventBuilder()
    for number, role in ((2, "work"), (3, "submit"), (OBSERVER, "observe")):
        pen.join(number, role)
    change = sign(pen, Decision(Slot("", 1), 0, BALLOT, VoterChange(VOTERS), ()), 1)
    if not voters_arrive_last:
        pen.write(1, change)
    id = run_of(pen.write(3, replace(submit(), rules=RULES_V3, epoch=1)))
    pen.write(1, sign(pen, Decision(Slot(id, 1), epoch, BALLOT, Seal(id, "cancelled", 5, {}), ()), *signers))
    if voters_arrive_last:
        pen.write(1, change)
    replica = ReplicaHarness(pen, OBSERVER).replica
    run = replica.runs.get(id)
    assert run is not None
    assert replica.finality.get_state(run) == ("final" if is_final else "pending")


@pytest.mark.parametrize("outcome", [Result(bytes(12)), Ending("cancelled", "the run was cancelled", bytes(12))])
def test_the_seal_of_the_largest_run_fits_into_an_event(outcome: Result | Ending) -> None:
    seal = Seal(RunId("r" * 26), "cancelled", 2**53, {compute_task_key(str(n)): outcome for n in range(TASKS_MAX)})
    assert not find_op_error(Decision(SLOT, 1, Ballot(9, 2**53, VOTERS[0]), seal, (bytes(64),) * 9))


def test_votes_survive_a_restart() -> None:
    before, after = Promises(), Promises()
    before.put(SLOT, Acceptor(BALLOT, (BALLOT, VALUES["grant"])))
    [saved] = before.build_save_effect()
    after.restore(saved.data)
    assert after.get(SLOT) == before.get(SLOT)
    assert not after.is_restored(0)
    assert not before.build_save_effect()


def test_damaged_votes_count_as_forgotten() -> None:
    promises = Promises()
    promises.restore(b"\xa1")
    assert promises.is_restored(7)
