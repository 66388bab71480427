"""Samples of the ops and frames of the decision protocol."""

from coterie_protocols.clock.decisions import (
    Abort,
    Ballot,
    Decision,
    Discard,
    Ending,
    Grant,
    Result,
    Seal,
    SetVoters,
    Slot,
    VoterChange,
    compute_task_key,
)
from coterie_protocols.clock.ops import Op, RunId
from coterie_protocols.encoding import event_cid_from_digest
from coterie_protocols.sync.messages import Message
from coterie_protocols.sync.votes import LeaseAck, LeaseRequest, Vote, VoteRequest
from protocols.builders import key

RUN, CLAIM = RunId("r"), event_cid_from_digest(bytes(32))
VOTERS = (key(1).peer_id, key(2).peer_id)
SLOT, BALLOT = Slot("", 7), Ballot(1, 1_000, VOTERS[0])
OUTCOMES = {compute_task_key("a"): Result(bytes(12)), compute_task_key("b"): Ending("skipped", "why", b"\x01" * 12)}
VALUES = {
    "grant": Grant(RUN, "c", CLAIM, OUTCOMES, ("production",), 5, 12_000),
    "abort": Abort(RUN, "c", Ending("failure", "lost", bytes(12))),
    "seal": Seal(RUN, "cancelled", 9, OUTCOMES, bytes(12), "a duplicate"),
    "change of voters": VoterChange(VOTERS, "nonce"),
}
DECISION_OPS: dict[str, Op] = {
    **{name: Decision(SLOT, 3, BALLOT, value, (bytes(64), b"")) for name, value in VALUES.items()},
    "voters": SetVoters(VOTERS, named=True, forced_position=9),
    "discard": Discard(RUN, "c", CLAIM),
}
VOTE_MESSAGES: dict[str, Message] = {
    "prepare": VoteRequest(SLOT, 3, BALLOT, None),
    "accept": VoteRequest(SLOT, 3, BALLOT, VALUES["abort"]),
    "promise": Vote(SLOT, BALLOT, BALLOT, (BALLOT, VALUES["abort"]), restored=True),
    "acceptance": Vote(SLOT, BALLOT, BALLOT, signature=bytes(64)),
    "lease request": LeaseRequest(RUN, "c", CLAIM, 3, 250),
    "lease acknowledgement": LeaseAck(LeaseRequest(RUN, "c", CLAIM, 3, 250), restored=False),
}
