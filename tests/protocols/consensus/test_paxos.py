"""Checks the decision protocol exhaustively, and shows that the check fails if any rule is removed."""

from collections.abc import Callable
from itertools import combinations

import pytest

from coterie_protocols.clock.decisions import Ballot
from coterie_protocols.consensus import paxos
from coterie_protocols.consensus.paxos import Acceptor, is_quorum
from coterie_protocols.identity import PeerId
from protocols.consensus.paxos_model import A, B, C, D, Model

ONE_BALLOT = (Ballot(1, 0, B),)
THREE_VOTERS = Model()
NO_CRASH = Model(ballots=ONE_BALLOT)
TWO_VOTERS = Model(voters=(A, B))
WITH_RESTORE = Model(ballots=ONE_BALLOT, has_restore=True)


@pytest.mark.parametrize(
    "model",
    [
        THREE_VOTERS,
        TWO_VOTERS,
        WITH_RESTORE,
        Model(voters=(A, B, C, D), ballots=ONE_BALLOT),
        pytest.param(Model(has_restore=True), marks=pytest.mark.nightly),
        pytest.param(Model(ballots=(*THREE_VOTERS.ballots, Ballot(2, 1, B))), marks=pytest.mark.nightly),
    ],
    ids=["three voters", "two voters", "restore", "four voters", "restore and crash", "two crashes"],
)
def test_no_interleaving_decides_two_values(model: Model) -> None:
    states, violation = model.check()
    assert violation is None
    assert states > 100


def _adopt_lowest_ballot(accepted):
    return min((item for item in accepted if item), default=(None, None))[1]


REMOVED_RULES: dict[str, tuple[Model, object, str, Callable[..., object]]] = {
    "a promise is recorded": (NO_CRASH, Acceptor, "prepare", lambda self, ballot: self),
    "a promise is kept": (NO_CRASH, Acceptor, "accept", lambda self, *vote: Acceptor(vote[0], vote)),
    "a promise keeps the accepted value": (THREE_VOTERS, Acceptor, "prepare", lambda self, ballot: Acceptor(ballot)),
    "an accepted value is adopted": (THREE_VOTERS, paxos, "find_binding_value", lambda accepted: None),
    "the highest ballot is adopted": (THREE_VOTERS, paxos, "find_binding_value", _adopt_lowest_ballot),
    "a quorum is a majority": (THREE_VOTERS, paxos, "is_quorum", lambda voters, present: bool(present)),
    "a tie needs the senior voter": (
        TWO_VOTERS,
        paxos,
        "is_quorum",
        lambda voters, present: 2 * len(present) >= len(voters),
    ),
    "only the senior voter uses round 0": (
        NO_CRASH,
        paxos,
        "may_skip_prepare",
        lambda me, voters, votes, is_restored: votes.promised is None,
    ),
    "round 0 is not reused after a crash": (
        THREE_VOTERS,
        paxos,
        "may_skip_prepare",
        lambda me, voters, votes, is_restored: me == voters[0],
    ),
    "round 0 is not reused after a restore": (
        WITH_RESTORE,
        paxos,
        "may_skip_prepare",
        lambda me, voters, votes, is_restored: me == A and not votes.promised,
    ),
    "a restored voter counts only with all others": (WITH_RESTORE, paxos, "has_enough_votes", is_quorum),
}


@pytest.mark.parametrize("rule", REMOVED_RULES)
def test_the_checker_fails_without_a_rule(rule: str, monkeypatch: pytest.MonkeyPatch) -> None:
    model, owner, name, replacement = REMOVED_RULES[rule]
    monkeypatch.setattr(owner, name, replacement)
    assert model.check()[1] is not None


def test_the_checker_fails_if_votes_do_not_survive_a_crash() -> None:
    assert Model(ballots=ONE_BALLOT, has_restore=True, is_restore_noticed=False).check()[1] is not None


@pytest.mark.parametrize("count", range(1, 7))
def test_any_two_quorums_intersect(count: int) -> None:
    voters = [PeerId(str(number)) for number in range(count)]
    subsets = (set(subset) for size in range(count + 1) for subset in combinations(voters, size))
    quorums = [subset for subset in subsets if is_quorum(voters, subset)]
    assert all(first & second for first, second in combinations(quorums, 2))
    assert min(map(len, quorums)) == (count + 1) // 2
