"""Tests that membership depends only on the set of entries, not on their order."""

from itertools import permutations

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Genesis, Role, Rules
from coterie_protocols.membership.authority import Authority, extract_authority_ops, resolve_authority
from protocols.builders import EventBuilder, key, submit


def resolve(events: list[Event]) -> Authority:
    """Resolve the authority and assert that every order gives the same members."""
    ops = [op for event in events for op in extract_authority_ops(event)]
    results = [resolve_authority(order) for order in permutations(ops)]
    assert all(result.members == results[0].members for result in results)
    return results[0]


def get_roles(authority: Authority, number: int) -> set[Role]:
    member = authority.members.get(key(number).peer_id)
    return set() if member is None else set(member.roles)


def test_founder_has_all_roles() -> None:
    authority = resolve(EventBuilder().events)
    assert get_roles(authority, 1) == {"admin", "submit", "work", "observe"}
    assert not authority.has_role(key(2).peer_id, "observe")


def test_joining_peer_gets_the_roles_of_its_certificate() -> None:
    pen = EventBuilder()
    certificate = pen.certificate(900, ("work",), labels=("gpu", "linux"))
    pen.join_with(2, certificate, 900, labels=("linux", "big"), slots=3)
    authority = resolve(pen.events)
    member = authority.members[key(2).peer_id]
    assert (member.name, member.labels, member.slots) == ("peer 2", ("gpu", "linux", "big"), 3)
    assert authority.has_role(member.peer, "work")
    assert not authority.has_role(member.peer, "submit")


def test_only_certificates_from_admins_are_valid() -> None:
    pen = EventBuilder()
    worker, admin = pen.join(2, "work"), pen.join(3, "admin")
    pen.join(4, issuer=2, parents=[worker])
    pen.join(5, issuer=3, parents=[admin])
    authority = resolve(pen.events)
    assert not get_roles(authority, 4)
    assert get_roles(authority, 5) == {"submit", "work"}


def test_without_rules_a_certificate_admits_the_earliest_peers() -> None:
    pen = EventBuilder(rules=False)
    certificate = pen.certificate(900, uses=2)
    late = pen.write(1)
    entries = [
        pen.join_with(2, certificate, 900),
        pen.join_with(3, certificate, 900),
        pen.join_with(4, certificate, 900, parents=[late, pen.genesis]),
    ]
    authority = resolve(pen.events)
    assert [bool(get_roles(authority, number)) for number in (2, 3, 4)] == [True, True, False]
    without = resolve([event for event in pen.events if event is not entries[0]])
    assert get_roles(without, 4)


def test_without_rules_displacing_an_admin_also_drops_its_invitees() -> None:
    pen = EventBuilder(rules=False)
    certificate = pen.certificate(900, ("admin",), uses=1)
    late = pen.write(1)
    second = pen.join_with(3, certificate, 900, parents=[late, pen.genesis])
    pen.join(4, issuer=3, parents=[second])
    assert get_roles(resolve(pen.events), 4)
    pen.join_with(2, certificate, 900)
    authority = resolve(pen.events)
    assert get_roles(authority, 2)
    assert not get_roles(authority, 3)
    assert not get_roles(authority, 4)


def test_without_rules_a_second_entry_changes_nothing() -> None:
    pen = EventBuilder(rules=False)
    first = pen.join(2, "observe")
    pen.join_with(2, pen.certificate(901, ("admin",)), 901, parents=[pen.write(1)])
    authority = resolve(pen.events)
    assert get_roles(authority, 2) == {"observe"}
    assert authority.members[key(2).peer_id].entry == first.cid


def test_other_events_have_no_authority_ops() -> None:
    pen = EventBuilder()
    assert extract_authority_ops(pen.write(1)) == ()
    assert extract_authority_ops(pen.write(1, submit())) == ()
    again = pen.join(2).ops
    assert extract_authority_ops(pen.write(1, *again)) == ()  # a join that is not the author's first event


def test_rules_apply_from_the_earliest_rules_op_by_an_admin() -> None:
    pen = EventBuilder(rules=False)
    worker, admin = pen.join(2), pen.join(3, "admin")
    assert resolve([*pen.events, pen.write(2, Rules())]).rules_from is None
    later = pen.write(3, Rules())
    assert resolve(pen.events).rules_from == later.header.lamport
    first = pen.write(1, Rules(), parents=[pen.genesis], prev=pen.genesis)
    after = pen.write(1)
    authority = resolve(pen.events)
    assert authority.rules_from == first.header.lamport
    assert [authority.uses_current_rules(event.header) for event in (worker, admin, first, after)] == [False] * 3 + [
        True
    ]


def test_a_new_coterie_has_rules_from_its_genesis_on() -> None:
    pen = EventBuilder()
    assert [type(op) for op in pen.genesis.ops] == [Genesis, Rules]
    assert resolve(pen.events).rules_from == 1
