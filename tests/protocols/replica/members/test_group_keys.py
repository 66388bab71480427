"""Tests that members agree on a new group key after a removal, which the removed peer cannot learn or replace."""

from coterie_protocols.clock.event import SEQ_MAX
from coterie_protocols.effects import Effect, SaveGroupKey, UseAliases
from coterie_protocols.membership.group_key import derive_alias, hash_former_members
from coterie_protocols.replica.members.group_keys import OTHER_MEMBER_DELAY_S, ROTATION_INTERVAL_MS
from coterie_protocols.stimuli import RemovalRequested
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import GroupKey
from protocols.builders import EventBuilder, key
from protocols.removal_vectors import ANNA, BEN, CARL, FOUNDER, build_coterie
from protocols.replica_harness import ReplicaHarness, broadcasts, of, sends

WITHOUT_CARL = hash_former_members([key(CARL).peer_id])


def get_sent_keys(effects: list[Effect], peer: int) -> list[GroupKey]:
    """Return the group keys that were sent to a peer."""
    return [message for to, message in sends(effects) if to == key(peer).peer_id and isinstance(message, GroupKey)]


def connect_peers(stage: ReplicaHarness, *peers: int) -> None:
    """Connect peers that run the current release."""
    stage.connect(*peers)


def receive_removal(pen: EventBuilder, me: int, *, by: int = ANNA) -> tuple[ReplicaHarness, list[Effect]]:
    """Return a harness that has received a removal, and the resulting effects."""
    stage = ReplicaHarness(pen, me)
    connect_peers(stage, *({FOUNDER, ANNA, BEN, CARL} - {me}))
    return stage, stage.sync_events(pen.remove(by, CARL), by=by)


def test_remover_distributes_a_new_key_immediately() -> None:
    pen = build_coterie()
    stage = ReplicaHarness(pen, ANNA)
    connect_peers(stage, FOUNDER, BEN, CARL)
    effects = stage.handle(RemovalRequested(1, key(CARL).peer_id))
    (new_key,) = get_sent_keys(effects, BEN)
    assert new_key.excluded_hash == WITHOUT_CARL
    assert not get_sent_keys(effects, CARL)
    assert of(effects, SaveGroupKey) == [SaveGroupKey(encode_message(new_key))]
    (aliases,) = (effect.aliases for effect in of(effects, UseAliases))
    assert aliases.published == (derive_alias(pen.coterie, new_key.secret),)
    assert pen.coterie in aliases.subscribed


def test_nothing_is_published_until_the_new_key_arrives() -> None:
    stage, effects = receive_removal(build_coterie(), BEN)
    assert not stage.replica.group_keys.get_aliases().published
    assert not of(effects, SaveGroupKey)
    effects = stage.deliver_message(ANNA, GroupKey(bytes(16), 1, 1_000_000, WITHOUT_CARL))
    assert of(effects, SaveGroupKey)
    assert broadcasts([effect for _, effect in stage.wait(10.0)])
    assert stage.replica.group_keys.get_aliases().published == (derive_alias(stage.pen.coterie, bytes(16)),)


def test_another_member_creates_the_key_if_the_remover_does_not() -> None:
    stage, _ = receive_removal(build_coterie(), BEN)
    waited, _ = stage.wait_for(SaveGroupKey)
    assert waited <= OTHER_MEMBER_DELAY_S


def test_removed_member_does_not_create_the_missing_key() -> None:
    stage, _ = receive_removal(build_coterie(), BEN)
    stage.sync_events(stage.pen.remove(FOUNDER, BEN), by=FOUNDER)
    assert not [effect for _, effect in stage.wait(2 * OTHER_MEMBER_DELAY_S) if isinstance(effect, SaveGroupKey)]


def test_removed_peer_cannot_install_its_own_key() -> None:
    pen = build_coterie()
    stage = ReplicaHarness(pen, BEN)
    connect_peers(stage, FOUNDER, ANNA, CARL)
    stage.deliver_message(CARL, GroupKey(b"known to carl...", SEQ_MAX, 1_000_000, WITHOUT_CARL))
    good = GroupKey(b"known to members", 1, 1_000_000, WITHOUT_CARL)
    stage.deliver_message(ANNA, good)
    assert stage.replica.group_keys.current is None, "the removal has not arrived yet"
    stage.sync_events(pen.remove(ANNA, CARL), by=ANNA)
    assert stage.replica.group_keys.current == good


def test_concurrent_keys_converge() -> None:
    one, other = (GroupKey(bytes([number]) * 16, 1, 1_000_000, WITHOUT_CARL) for number in (1, 2))
    for first, second in ((one, other), (other, one)):
        stage, _ = receive_removal(build_coterie(), BEN)
        stage.deliver_message(ANNA, first)
        stage.deliver_message(FOUNDER, second)
        assert stage.replica.group_keys.current == other


def test_key_is_rotated_despite_clock_skew() -> None:
    for made_ms in (0, 3 * ROTATION_INTERVAL_MS):
        pen = build_coterie()
        pen.remove(ANNA, CARL)
        stage = ReplicaHarness(pen, FOUNDER, wall_ms=3 * ROTATION_INTERVAL_MS // 2)
        stage.replica.group_keys.restore(encode_message(GroupKey(bytes(16), 7, made_ms, WITHOUT_CARL)))
        stage.wait(30.0)
        assert stage.replica.group_keys.current is not None
        assert stage.replica.group_keys.current.number == 8


def test_unreadable_key_is_treated_as_missing() -> None:
    stage = ReplicaHarness(build_coterie(), ANNA)
    for stored in (b"", b"\xff", encode_message(GroupKey(bytes(16), 1, 0, WITHOUT_CARL))[:-1]):
        stage.replica.group_keys.restore(stored)
        assert stage.replica.group_keys.key is None
