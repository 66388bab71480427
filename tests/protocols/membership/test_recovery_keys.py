"""Whether a coterie has a recovery key that still works."""

from coterie_protocols.clock.ops import RecoveryKey
from protocols.builders import EventBuilder, key
from protocols.membership.test_forged_histories import observe
from protocols.removal_vectors import ANNA, BEN, CARL, DORA, FOUNDER, PAPER, build_coterie, leave, recover


def has_key(pen: EventBuilder) -> bool:
    return observe(pen).state.authority.has_recovery_key()


def test_a_used_key_does_not_count() -> None:
    pen = build_coterie(PAPER)
    assert has_key(pen)
    recover(pen, DORA)
    assert not has_key(pen)
    pen.remove(DORA, DORA)
    assert not has_key(pen)


def test_a_key_counts_unless_its_creator_was_no_admin_or_was_removed() -> None:
    pen = build_coterie()
    pen.write(CARL, RecoveryKey(key(PAPER).peer_id))
    assert not has_key(pen)
    pen.write(BEN, RecoveryKey(key(PAPER + BEN).peer_id))
    assert has_key(pen)
    pen.remove(FOUNDER, BEN)
    assert not has_key(pen)
    pen.write(ANNA, RecoveryKey(key(PAPER + ANNA).peer_id))
    leave(pen, ANNA, [])
    assert has_key(pen)
