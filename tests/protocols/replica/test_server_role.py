"""The role `server`: who can grant it, and what older releases see of it."""

from dataclasses import replace

from coterie_protocols.clock.op_decoding import parse_op_untrusted
from coterie_protocols.clock.op_encoding import op_to_value
from coterie_protocols.clock.ops import SERVER_LABEL, SERVER_ROLES, Role, SetRoles
from coterie_protocols.effects import Reply
from coterie_protocols.errors import NotAllowed, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.stimuli import RoleChangeRequested
from protocols.builders import EventBuilder, key
from protocols.removal_vectors import ANNA, BEN, CARL, build_coterie
from protocols.replica_harness import ReplicaHarness, of


def set_roles(stage: ReplicaHarness, member: int, *roles: Role) -> UserError | None:
    [reply] = of(stage.handle(RoleChangeRequested(1, key(member).peer_id, frozenset(roles))), Reply)
    return reply.error


def list_servers(pen: EventBuilder) -> list[int]:
    members = ReplicaHarness(pen, CARL, settled=False).replica.members
    return [number for number in (1, ANNA, BEN, CARL) if key(number).peer_id in members.find_with_role("server")]


def test_a_server_can_poll_run_jobs_and_vouch() -> None:
    stage, carl = ReplicaHarness(build_coterie(), 1), key(CARL).peer_id
    assert set_roles(stage, CARL, "server", "observe") is None
    assert stage.replica.members[carl].roles == {"observe", "server", "submit", "vouch", "work"}
    assert set_roles(stage, CARL, "submit", "work") is None
    assert (stage.replica.members.may(carl, "server"), stage.replica.members.may_vouch(carl)) == (False, False)


def test_the_role_alone_does_not_demote_an_admin() -> None:
    stage = ReplicaHarness(build_coterie(), 1)
    assert set_roles(stage, ANNA, "server") is None
    assert stage.replica.members[key(ANNA).peer_id].roles >= {"admin", "server"}


def test_the_founder_makes_itself_a_server_and_back_without_changing_the_digest() -> None:
    pen = build_coterie()
    stage = ReplicaHarness(pen, 1)
    digest = stage.replica.log.digest()
    for _ in range(2):
        assert set_roles(stage, 1, "server") is None
        assert (list_servers(pen), stage.replica.log.digest()) == ([1], digest)
        assert set_roles(stage, 1, "admin", "submit", "work") is None
        assert list_servers(pen) == []
    assert "cannot change its own roles" in str(set_roles(stage, 1, "server", "work"))


def test_only_an_admin_makes_itself_a_server() -> None:
    pen = build_coterie()
    assert isinstance(set_roles(ReplicaHarness(pen, CARL), CARL, "server"), NotAllowed)
    pen.set_roles(CARL, CARL, "server", "submit", "work")
    assert list_servers(pen) == []


def test_a_higher_admin_takes_away_what_an_admin_gave_itself() -> None:
    pen = build_coterie()
    granted = pen.set_roles(1, ANNA, "admin", "submit", "work")
    pen.set_roles(ANNA, ANNA, "admin", "server", "submit", "work", after=[granted])
    assert list_servers(pen) == [ANNA]
    pen.set_roles(1, ANNA, "admin", "submit", "work", after=[granted])  # as an older release writes it
    assert list_servers(pen) == []


def test_the_role_is_a_key_that_older_releases_ignore() -> None:
    op = SetRoles(key(2).peer_id, ("server", "submit", "vouch", "work"), 0, None)
    assert op_to_value(op) == op_to_value(replace(op, roles=("submit", "vouch", "work"))) | {"server": True}
    assert parse_op_untrusted(op_to_value(op)) == op


def list_invited_servers(pen: EventBuilder) -> list[PeerId]:
    return ReplicaHarness(pen, CARL, settled=False).replica.members.find_invited_servers()


def test_an_invitation_makes_one_server_at_most() -> None:
    pen = build_coterie()
    pen.join(10, labels=(SERVER_LABEL,))  # its own claim
    pen.join_with(11, pen.certificate(911, labels=(SERVER_LABEL,), uses=2), 911)
    certificate = pen.certificate(912, labels=(SERVER_LABEL,))
    pen.join_with(12, certificate, 912)
    assert list_invited_servers(pen) == [key(12).peer_id]
    pen.join_with(13, certificate, 912)
    assert list_invited_servers(pen) == []
    pen.remove(1, 12)
    assert list_invited_servers(pen) == []


def test_a_grant_from_old_state_does_not_restore_the_role() -> None:
    pen = build_coterie()
    entry = pen.join_with(10, pen.certificate(910, labels=(SERVER_LABEL,)), 910)
    granted = pen.set_roles(1, 10, *sorted(SERVER_ROLES))
    pen.set_roles(1, 10, "submit", "work", after=[granted])
    assert list_invited_servers(pen) == []
    pen.set_roles(ANNA, 10, *sorted(SERVER_ROLES), parents=[entry])
    assert ReplicaHarness(pen, CARL).replica.members[key(10).peer_id].roles == {"submit", "work"}
