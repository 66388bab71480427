"""The contract of `MembershipService`."""

from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.cluster.members.membership import MembershipService
from coterie_protocols.errors import NotFound
from protocols.builders import EventBuilder
from protocols.removal_vectors import build_coterie
from support.fake_membership import FakeMembership
from support.service_harness import ServiceHarness

Service = MembershipService | FakeMembership


@pytest.fixture
def history() -> EventBuilder:
    return build_coterie()


@pytest.fixture
async def membership(harness: ServiceHarness | None, tmp_path: Path) -> Service:
    if harness is None:
        return FakeMembership()
    peer_harness = harness.peer_harness
    return MembershipService(peer_harness.peer, harness.blobs, peer_harness.key, tmp_path, harness.service.invite)


@pytest.fixture
def member(is_fake: bool) -> str:
    """The name of another member."""
    return "laptop" if is_fake else "peer 4"


async def test_a_removed_member_is_no_longer_found(autojump_clock: MockClock, membership: Service, member: str) -> None:
    assert (await membership.remove(member, "", "lost")).name == member
    with pytest.raises(NotFound):
        await membership.set_roles(member, ("work",))


async def test_replace_removes_the_member_and_returns_an_invitation(
    autojump_clock: MockClock, membership: Service, member: str
) -> None:
    replacement = await membership.replace(member, "", "")
    assert replacement.token.startswith("coterie2")
    with pytest.raises(NotFound):
        await membership.remove(member, "", "")


async def test_roles_are_sorted_and_only_admins_invite(
    autojump_clock: MockClock, membership: Service, member: str
) -> None:
    view = await membership.set_roles(member, ("work", "submit"))
    assert (view.name, view.roles, view.invites) == (member, ("submit", "work"), False)


async def test_an_admin_can_be_named_successor(autojump_clock: MockClock, membership: Service, member: str) -> None:
    admin = await membership.set_roles(member, ("admin",))
    successor = await membership.name_successor(member)
    assert (successor.peer, successor.name) == (admin.peer, member)


async def test_draining_can_be_turned_on_and_off(autojump_clock: MockClock, membership: Service) -> None:
    for draining in (True, False):
        view = await membership.drain("", draining, False)
        assert view.draining is draining
        assert membership.get_drain_status("") == view


async def test_a_healthy_admin_creates_a_recovery_key_without_a_warning(
    autojump_clock: MockClock, membership: Service
) -> None:
    assert membership.get_warning() == ""
    assert (await membership.make_recovery_key()).token.startswith("coterie2")


async def test_every_operation_rejects_an_unknown_member(autojump_clock: MockClock, membership: Service) -> None:
    with pytest.raises(NotFound):
        membership.get_drain_status("unknown")
    for call in (
        lambda: membership.remove("unknown", "", ""),
        lambda: membership.replace("unknown", "", ""),
        lambda: membership.set_roles("unknown", ("work",)),
        lambda: membership.name_successor("unknown"),
        lambda: membership.drain("unknown", True, False),
    ):
        with pytest.raises(NotFound):
            await call()


async def test_a_server_is_replaced_by_a_server(autojump_clock: MockClock, membership: Service, member: str) -> None:
    await membership.set_roles(member, ("server",))
    assert (await membership.replace(member, "", "")).roles_to_set == ()


async def test_replace_names_the_role_that_no_invitation_can_grant(
    autojump_clock: MockClock, membership: Service, member: str
) -> None:
    await membership.set_roles(member, ("vouch", "work"))
    assert (await membership.replace(member, "", "")).roles_to_set == ("vouch", "work")
