"""Tests that two daemons with the same key detect each other through a third member and do not interfere."""

from coterie_protocols.clock.ops import Claim, Release
from coterie_protocols.effects import DuplicateIdentityChanged, Effect, SendOnAllConnections
from coterie_protocols.replica.members.duplicate_identity import DETECTION_TTL_S, PROBE_INTERVAL_S
from coterie_protocols.sync.message_encoding import decode_frame_untrusted
from coterie_protocols.sync.messages import Announcement, Probe, ProbeAck
from protocols.builders import EventBuilder, claim, key, run_of, submit
from protocols.replica_harness import ReplicaHarness, of, sends, untimed

FOUNDER, ANNA = 1, 2
ME = key(ANNA).peer_id


def connect_to_founder() -> tuple[ReplicaHarness, list[Effect]]:
    """Connect Anna's daemon to the founder."""
    stage = ReplicaHarness(coterie(), ANNA)
    return stage, stage.connect(FOUNDER)


def coterie() -> EventBuilder:
    """Build a coterie in which Anna is not an admin."""
    pen = EventBuilder()
    pen.join(ANNA)
    return pen


def find_probe(effects: list[Effect]) -> Probe:
    """Return the probe with which a daemon looks for a duplicate identity."""
    return [
        message for _, message in sends(effects) if isinstance(message, Probe) and message.about == message.by == ME
    ][-1]


def find_acknowledgement(effects: list[Effect]) -> ProbeAck:
    """Return a daemon's acknowledgement of a duplicate's probe."""
    (acknowledgement,) = [message for _, message in sends(effects) if isinstance(message, ProbeAck)]
    return acknowledgement


def make_duplicate() -> tuple[ReplicaHarness, ProbeAck]:
    """Return one of two daemons that share a key, and the acknowledgement from the other."""
    daemon, greeting = connect_to_founder()
    other = ReplicaHarness(coterie(), ANNA)  # it must not send a probe itself, because both use the same random seed
    return daemon, find_acknowledgement(other.deliver_message(FOUNDER, find_probe(greeting)))


def test_duplicate_is_reported_and_claiming_pauses() -> None:
    daemon, acknowledgement = make_duplicate()
    (change,) = of(
        daemon.deliver_message(FOUNDER, acknowledgement) + untimed(daemon.wait(0.1)), DuplicateIdentityChanged
    )
    assert change.machine == "peer 2 at /ip4/127.0.0.1/tcp/1"
    daemon.deliver_events(daemon.pen.write(FOUNDER, submit()))
    assert not daemon.written(untimed(daemon.wait(5.0)), Claim)
    effects = untimed(daemon.wait(DETECTION_TTL_S + PROBE_INTERVAL_S))
    assert DuplicateIdentityChanged("") in effects
    boots = [message.boot_ms for _, message in sends(effects) if isinstance(message, Announcement)]
    assert boots[-1] > 1_000_000, "peers follow the newest daemon"
    assert daemon.written(effects, Claim)


def test_claims_of_the_duplicate_are_not_released() -> None:
    daemon, acknowledgement = make_duplicate()
    daemon.deliver_message(FOUNDER, acknowledgement)
    run = daemon.pen.write(FOUNDER, submit())
    claim_event = daemon.pen.write(ANNA, claim(run_of(run)))
    assert not daemon.written(daemon.deliver_events(run, claim_event) + untimed(daemon.wait(3.0)), Release)


def test_other_peers_cannot_fake_a_duplicate() -> None:
    daemon, greeting = connect_to_founder()
    own = find_probe(greeting)
    assert not sends(daemon.deliver_message(FOUNDER, own)), "it must ignore its own probe"
    daemon.deliver_message(FOUNDER, ProbeAck(ME, ME, own.number, key(FOUNDER).sign(b"something"), "nowhere"))
    daemon.deliver_message(
        FOUNDER, find_acknowledgement(daemon.deliver_message(FOUNDER, Probe(ME, ME, own.number + 1)))
    )
    assert not of(untimed(daemon.wait(1.0)), DuplicateIdentityChanged)


def test_acknowledgement_counts_once_even_if_a_newer_probe_was_sent() -> None:
    daemon, acknowledgement = make_duplicate()
    assert find_probe(untimed(daemon.wait(PROBE_INTERVAL_S + 1))).number != acknowledgement.number
    daemon.deliver_message(FOUNDER, acknowledgement)
    assert daemon.replica.duplicate_detector.machine
    daemon.wait(DETECTION_TTL_S + 1)
    daemon.deliver_message(FOUNDER, acknowledgement)
    assert not daemon.replica.duplicate_detector.machine


def test_late_echo_of_an_own_probe_is_not_acknowledged() -> None:
    daemon, greeting = connect_to_founder()
    daemon.wait(PROBE_INTERVAL_S + 1)
    effects = daemon.deliver_message(FOUNDER, find_probe(greeting))
    assert not any(isinstance(message, ProbeAck) for _, message in sends(effects))


def test_member_relays_duplicate_probes_on_all_connections() -> None:
    founder = ReplicaHarness(coterie(), FOUNDER)
    founder.connect(ANNA)
    for message in (Probe(ME, ME, 7), ProbeAck(ME, ME, 7, bytes(64), "attic")):
        (sent,) = of(founder.deliver_message(ANNA, message), SendOnAllConnections)
        assert (sent.peer, decode_frame_untrusted(sent.data)) == (ME, message)
