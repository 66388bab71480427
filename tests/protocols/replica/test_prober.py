"""Tests for indirect probes of a suspected peer and the handling of their acknowledgements."""

from random import Random

import pytest

from coterie_protocols.effects import Effect, Send
from coterie_protocols.encoding import compute_event_cid
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import PROBE_FANOUT, Presence, SuspicionTracker
from coterie_protocols.replica.prober import Prober
from coterie_protocols.stimuli import Instant
from coterie_protocols.sync.message_encoding import decode_frame_untrusted
from coterie_protocols.sync.messages import Message, Probe, ProbeAck
from protocols.builders import key

ME, WITNESS, SUSPECT = 1, 2, 3
NOW = Instant(100.0, 5_000)
EVERYBODY = frozenset(key(number).peer_id for number in range(1, 10))


class Peer:
    """A peer's prober and presence state."""

    def __init__(self, number: int, *reached: int) -> None:
        self.id = key(number).peer_id
        self.presence = Presence(25.0, SuspicionTracker(shortest_s=1.0, longest_s=6.0))
        for peer in reached:
            self.presence.connect(key(peer).peer_id, 0.0)
        self.prober = Prober(key(number), compute_event_cid(b"x"), self.presence, Random(1))

    def lose(self, peer: int) -> list[Effect]:
        """Disconnect from a peer and probe it."""
        suspect = key(peer).peer_id
        assert self.presence.disconnect(suspect, NOW.monotonic)
        return self.prober.probe(suspect, self.presence.list_connected(EVERYBODY), NOW)

    def receive_from(self, sender: "Peer", effects: list[Effect]) -> list[Effect]:
        """Handle the frames addressed to this peer and return the resulting effects."""
        responses: list[Effect] = []
        for message in (message for to, message in frames(effects) if to == self.id):
            if isinstance(message, Probe):
                responses += self.prober.on_probe(sender.id, message)
            elif isinstance(message, ProbeAck):
                responses += self.prober.on_acknowledgement(sender.id, message, NOW)
        return responses


def frames(effects: list[Effect]) -> list[tuple[PeerId, Message]]:
    """Return the sent messages as (recipient, message) pairs."""
    return [(effect.peer, decode_frame_untrusted(effect.data)) for effect in effects if isinstance(effect, Send)]


def test_indirect_probe_clears_a_suspicion() -> None:
    me, witness, suspect = Peer(ME, WITNESS, SUSPECT), Peer(WITNESS, ME, SUSPECT), Peer(SUSPECT, WITNESS)
    probes = me.lose(SUSPECT)
    assert [to for to, _ in frames(probes)] == [witness.id]
    forwarded = witness.receive_from(me, probes)
    proof = suspect.receive_from(witness, forwarded)
    back = witness.receive_from(suspect, proof)
    assert me.presence.get_liveness(suspect.id) == "suspect"
    assert me.receive_from(witness, back) == []
    assert me.presence.get_liveness(suspect.id) == "alive"


def test_connected_suspect_is_probed_directly() -> None:
    me, suspect = Peer(ME, SUSPECT), Peer(SUSPECT, ME)
    assert me.presence.refresh([suspect.id], NOW.monotonic) == [suspect.id]
    me.receive_from(
        suspect, suspect.receive_from(me, me.prober.probe(suspect.id, me.presence.list_connected(EVERYBODY), NOW))
    )
    assert me.presence.get_liveness(suspect.id) == "alive"


def test_witness_confirms_a_suspicion() -> None:
    me, witness = Peer(ME, WITNESS, SUSPECT), Peer(WITNESS, ME)
    me.receive_from(witness, witness.receive_from(me, me.lose(SUSPECT)))
    assert me.presence.suspicions.get_deadline(NOW.monotonic) == 101.0


def test_probe_for_the_same_suspect_counts_as_confirmation() -> None:
    me, witness = Peer(ME, WITNESS, SUSPECT), Peer(WITNESS, ME, SUSPECT)
    me.lose(SUSPECT)
    me.receive_from(witness, witness.lose(SUSPECT))
    assert me.presence.suspicions.get_deadline(NOW.monotonic) == 101.0


@pytest.mark.parametrize("members", [6, 500])
def test_probe_fanout_is_constant(members: int) -> None:
    me = Peer(ME, *range(2, members))
    probes = frames(me.lose(SUSPECT))
    assert len({to for to, _ in probes}) == len(probes) == PROBE_FANOUT
    assert key(SUSPECT).peer_id not in {to for to, _ in probes}


def test_forged_acknowledgements_are_ignored() -> None:
    me, liar = Peer(ME, WITNESS, SUSPECT), Peer(WITNESS, ME)
    suspect = key(SUSPECT).peer_id
    ((_, probe),) = frames(me.lose(SUSPECT))
    assert isinstance(probe, Probe)
    forged = key(WITNESS).sign(b"it lives")
    old = ProbeAck(suspect, me.id, probe.number - 1, key(SUSPECT).sign(b"long ago"))
    for lie in (ProbeAck(suspect, me.id, probe.number, forged), old, ProbeAck(key(9).peer_id, me.id, 1, None)):
        assert me.prober.on_acknowledgement(liar.id, lie, NOW) == []
    assert me.presence.suspicions.get_deadline(NOW.monotonic) == 106.0
    assert me.presence.get_liveness(suspect) == "suspect"


def test_probes_for_non_members_leave_no_state_behind() -> None:
    witness = Peer(WITNESS, ME)
    for number in range(50, 60):
        witness.prober.on_probe(key(ME).peer_id, Probe(key(number).peer_id, key(ME).peer_id, 1))
    assert witness.presence.list_connected(EVERYBODY) == [key(ME).peer_id]
    assert len(vars(witness.presence)["_statuses"]) == 1


def test_relayed_probes_are_not_forwarded_again() -> None:
    witness = Peer(WITNESS, ME, SUSPECT)
    probe = Probe(key(SUSPECT).peer_id, key(9).peer_id, 1)
    assert witness.prober.on_probe(key(ME).peer_id, probe) == []
    acknowledgement = ProbeAck(key(SUSPECT).peer_id, key(9).peer_id, 1, None)
    assert witness.prober.on_acknowledgement(key(ME).peer_id, acknowledgement, NOW) == []
