"""Two daemons with one key notice each other by way of a third member, and neither takes the other's work."""

from coterie_protocols.clock.ops import Claim, Release
from coterie_protocols.effects import DuplicateIdentityChanged, Effect, SendOnAllConnections
from coterie_protocols.replica.duplicate_identity import DETECTION_TTL_S, PROBE_INTERVAL_S
from coterie_protocols.sync.message_encoding import decode_frame_untrusted
from coterie_protocols.sync.messages import Announcement, Probe, ProbeAck
from protocols.building import Pen, claim, key, run_of, submit
from protocols.stage import Stage, of, sends, untimed

FOUNDER, ANNA = 1, 2
ME = key(ANNA).peer_id


def met() -> tuple[Stage, list[Effect]]:
    """Anna's daemon meets the founder."""
    stage = Stage(coterie(), ANNA)
    return stage, stage.connect(FOUNDER)


def coterie() -> Pen:
    """Anna is no admin."""
    pen = Pen()
    pen.join(ANNA)
    return pen


def question(effects: list[Effect]) -> Probe:
    """Finds the question by which a daemon looks for its twin."""
    return [each for _, each in sends(effects) if isinstance(each, Probe) and each.about == each.by == ME][-1]


def answer(effects: list[Effect]) -> ProbeAck:
    """Finds the answer of a daemon to its twin."""
    (found,) = [each for _, each in sends(effects) if isinstance(each, ProbeAck)]
    return found


def twins() -> tuple[Stage, ProbeAck]:
    """Makes one of two daemons with a key, and the answer of the other."""
    one, asked = met()
    other = Stage(coterie(), ANNA)  # it has asked nothing itself: chance has the same seed for both
    return one, answer(other.tell(FOUNDER, question(asked)))


def test_each_is_told_which_machine_the_other_is_and_takes_nothing_new() -> None:
    one, said = twins()
    (told,) = of(one.tell(FOUNDER, said) + untimed(one.wait(0.1)), DuplicateIdentityChanged)
    assert told.machine == "peer 2 at /ip4/127.0.0.1/tcp/1"
    one.hear(one.pen.write(FOUNDER, submit()))
    assert not one.written(untimed(one.wait(5.0)), Claim)
    effects = untimed(one.wait(DETECTION_TTL_S + PROBE_INTERVAL_S))
    assert DuplicateIdentityChanged("") in effects
    boots = [each.boot_ms for _, each in sends(effects) if isinstance(each, Announcement)]
    assert boots[-1] > 1_000_000, "others heed the daemon that started last"
    assert one.written(effects, Claim)


def test_it_gives_no_task_of_its_twin_back() -> None:
    one, said = twins()
    one.tell(FOUNDER, said)
    run = one.pen.write(FOUNDER, submit())
    held = one.pen.write(ANNA, claim(run_of(run)))
    assert not one.written(one.hear(run, held) + untimed(one.wait(3.0)), Release)


def test_nobody_else_can_play_a_twin() -> None:
    one, asked = met()
    own = question(asked)
    assert not sends(one.tell(FOUNDER, own)), "it does not answer itself"
    one.tell(FOUNDER, ProbeAck(ME, ME, own.number, key(FOUNDER).sign(b"something"), "nowhere"))
    one.tell(FOUNDER, answer(one.tell(FOUNDER, Probe(ME, ME, own.number + 1))))
    assert not of(untimed(one.wait(1.0)), DuplicateIdentityChanged)


def test_a_member_hands_on_what_twins_say_over_each_connection() -> None:
    founder = Stage(coterie(), FOUNDER)
    founder.connect(ANNA)
    for message in (Probe(ME, ME, 7), ProbeAck(ME, ME, 7, bytes(64), "attic")):
        (sent,) = of(founder.tell(ANNA, message), SendOnAllConnections)
        assert (sent.peer, decode_frame_untrusted(sent.data)) == (ME, message)
