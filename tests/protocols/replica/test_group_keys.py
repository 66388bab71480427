"""After a removal the members agree on one key. The removed peer can neither learn it nor put another in its place."""

from coterie_protocols.clock.event import SEQ_MAX
from coterie_protocols.effects import Effect, SaveGroupKey, UseAliases
from coterie_protocols.membership.group_key import derive_alias, hash_former_members
from coterie_protocols.replica.group_keys import OTHER_MEMBER_DELAY_S, ROTATION_INTERVAL_MS
from coterie_protocols.stimuli import RemovalRequested
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import GROUP_KEYS_VERSION, GroupKey
from protocols.building import Pen, key
from protocols.removal_vectors import ANNA, BEN, CARL, FOUNDER, coterie
from protocols.stage import Stage, broadcasts, of, sends

WITHOUT_CARL = hash_former_members([key(CARL).peer_id])


def keys_told(effects: list[Effect], peer: int) -> list[GroupKey]:
    """The keys that were sent to a peer."""
    return [message for to, message in sends(effects) if to == key(peer).peer_id and isinstance(message, GroupKey)]


def arrive(stage: Stage, *peers: int) -> None:
    """Peers of the present release connect."""
    stage.connect(*peers)
    for peer in peers:
        stage.announce(peer, version=GROUP_KEYS_VERSION)


def removed(pen: Pen, me: int, *, by: int = ANNA) -> tuple[Stage, list[Effect]]:
    """A stage that hears of a removal, and what it did then."""
    stage = Stage(pen, me)
    arrive(stage, *({FOUNDER, ANNA, BEN, CARL} - {me}))
    return stage, stage.learn(pen.remove(by, CARL), by=by)


def test_who_removes_somebody_tells_the_others_a_new_key_at_once() -> None:
    pen = coterie()
    stage = Stage(pen, ANNA)
    arrive(stage, FOUNDER, BEN, CARL)
    effects = stage.handle(RemovalRequested(1, key(CARL).peer_id))
    (made,) = keys_told(effects, BEN)
    assert made.excluded_hash == WITHOUT_CARL
    assert not keys_told(effects, CARL)
    assert of(effects, SaveGroupKey) == [SaveGroupKey(encode_message(made))]
    (aliases,) = (effect.aliases for effect in of(effects, UseAliases))
    assert aliases.published == (derive_alias(pen.coterie, made.secret),)
    assert pen.coterie in aliases.subscribed


def test_while_a_member_has_an_older_release_it_is_spoken_to_as_before() -> None:
    pen = coterie()
    stage = Stage(pen, ANNA)
    arrive(stage, FOUNDER, CARL)
    stage.connect(BEN)
    stage.handle(RemovalRequested(1, key(CARL).peer_id))
    assert stage.replica.group_keys.get_aliases().published[1:] == (pen.coterie,)
    stage.announce(BEN, leaving=True)
    assert len(stage.replica.group_keys.get_aliases().published) == 1


def test_nobody_speaks_where_the_removed_one_listens_while_the_key_lacks() -> None:
    stage, effects = removed(coterie(), BEN)
    assert not stage.replica.group_keys.get_aliases().published
    assert not of(effects, SaveGroupKey)
    effects = stage.tell(ANNA, GroupKey(bytes(16), 1, 1_000_000, WITHOUT_CARL))
    assert of(effects, SaveGroupKey)
    assert broadcasts([effect for _, effect in stage.wait(10.0)])
    assert stage.replica.group_keys.get_aliases().published == (derive_alias(stage.pen.coterie, bytes(16)),)


def test_another_member_makes_it_if_the_remover_does_not() -> None:
    stage, _ = removed(coterie(), BEN)
    waited, _ = stage.wait_for(SaveGroupKey)
    assert waited <= OTHER_MEMBER_DELAY_S


def test_who_is_removed_while_the_key_lacks_waits_for_none() -> None:
    stage, _ = removed(coterie(), BEN)
    stage.learn(stage.pen.remove(FOUNDER, BEN), by=FOUNDER)
    assert not [effect for _, effect in stage.wait(2 * OTHER_MEMBER_DELAY_S) if isinstance(effect, SaveGroupKey)]


def test_a_removed_peer_cannot_put_its_own_key_in_place() -> None:
    pen = coterie()
    stage = Stage(pen, BEN)
    arrive(stage, FOUNDER, ANNA, CARL)
    stage.tell(CARL, GroupKey(b"known to carl...", SEQ_MAX, 1_000_000, WITHOUT_CARL))
    good = GroupKey(b"known to members", 1, 1_000_000, WITHOUT_CARL)
    stage.tell(ANNA, good)
    assert stage.replica.group_keys.current is None, "it has not heard of a removal"
    stage.learn(pen.remove(ANNA, CARL), by=ANNA)
    assert stage.replica.group_keys.current == good


def test_of_two_keys_all_take_the_same() -> None:
    one, other = (GroupKey(bytes([number]) * 16, 1, 1_000_000, WITHOUT_CARL) for number in (1, 2))
    for first, second in ((one, other), (other, one)):
        stage, _ = removed(coterie(), BEN)
        stage.tell(ANNA, first)
        stage.tell(FOUNDER, second)
        assert stage.replica.group_keys.current == other


def test_an_old_key_is_renewed_whichever_clock_is_wrong() -> None:
    for made_ms in (0, 3 * ROTATION_INTERVAL_MS):
        pen = coterie()
        pen.remove(ANNA, CARL)
        stage = Stage(pen, FOUNDER, wall_ms=3 * ROTATION_INTERVAL_MS // 2)
        stage.replica.group_keys.restore(encode_message(GroupKey(bytes(16), 7, made_ms, WITHOUT_CARL)))
        stage.wait(30.0)
        assert stage.replica.group_keys.current is not None
        assert stage.replica.group_keys.current.number == 8


def test_a_key_that_cannot_be_read_counts_as_lost() -> None:
    stage = Stage(coterie(), ANNA)
    for kept in (b"", b"\xff", encode_message(GroupKey(bytes(16), 1, 0, WITHOUT_CARL))[:-1]):
        stage.replica.group_keys.restore(kept)
        assert stage.replica.group_keys.key is None
