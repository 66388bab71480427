"""Tests for removing members and for the effect of a removal on secrets."""

from dataclasses import replace
from pathlib import Path

import pytest
import trio.testing

from coterie.cluster.members.membership import MembershipService
from coterie.cluster.members.secret_resealer import SecretResealer
from coterie.cluster.members.views import ReadableSecretView
from coterie.cluster.requests import RegisterRequest, SubmitRequest
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.invitation import invitation_from_text_untrusted
from coterie_protocols.workflow.blobs.registration import decode_registration_untrusted
from coterie_protocols.workflow.secrets.sealed_secrets import parse_recipients_untrusted
from protocols.builders import key, submit
from protocols.removal_vectors import ANNA, BEN, CARL, FOUNDER, build_coterie, leave
from support.service_harness import ServiceHarness

FILE = """
on: {push: {}, schedule: [{cron: '0 5 * * *'}]}
jobs: {a: {runs-on: gpu, steps: [{run: 'echo ${{ secrets.TOKEN }}'}]}}
"""
WITH_SECRET = SubmitRequest("ci.yml", FILE, "push", secrets={"TOKEN": "hush"})


@pytest.fixture
def harness(tmp_path: Path) -> ServiceHarness:
    return ServiceHarness(tmp_path, build_coterie(), FOUNDER, slots=0)


def make_membership(harness: ServiceHarness, tmp_path: Path) -> MembershipService:
    peer_harness = harness.peer_harness
    return MembershipService(peer_harness.peer, harness.blobs, peer_harness.key, tmp_path, harness.service.invite)


def get_peer_id(number: int) -> PeerId:
    return key(number).peer_id


async def test_removal_lists_the_secrets_that_the_member_could_read(
    autojump_clock: trio.testing.MockClock, harness: ServiceHarness, tmp_path: Path
) -> None:
    members = make_membership(harness, tmp_path)
    async with harness.peer_harness.start():
        run = await harness.service.submit(WITH_SECRET)
        await harness.service.submit(replace(WITH_SECRET, secrets={}, text=FILE.replace("secrets.TOKEN", "github.sha")))
        removed = await members.remove("peer 4", "", "lost")
        assert (removed.peer, removed.name, removed.unnamed) == (get_peer_id(CARL), "peer 4", 0)
        assert removed.secrets == (ReadableSecretView("TOKEN", "", ("home",)),)
        later = await members.remove("peer 2", "", "")
        assert later.secrets == ()  # Anna never had the role work
        assert harness.service.run(run.run).status == "queued"
        assert {member.name for member in harness.service.list_former_members()} == {"peer 2", "peer 4"}


async def test_a_founder_that_left_is_not_named_after_the_coterie(tmp_path: Path) -> None:
    history = build_coterie()
    leave(history, FOUNDER, [ANNA, BEN, CARL])
    harness = ServiceHarness(tmp_path, history, ANNA, slots=0)
    (former,) = harness.service.list_former_members()
    assert former.name == f"the founder of {harness.peer_harness.replica.state.coterie_name}"


async def test_members_are_found_by_name_id_or_id_suffix(
    autojump_clock: trio.testing.MockClock, harness: ServiceHarness, tmp_path: Path
) -> None:
    members = make_membership(harness, tmp_path)
    async with harness.peer_harness.start():
        assert (await members.set_roles(f"…{get_peer_id(CARL)[-8:]}", ("submit",))).roles == ("submit",)
        promoted = await members.set_roles(get_peer_id(CARL), ("admin", "work"))
        assert (promoted.roles, promoted.invites) == (("admin", "work"), True)
        assert (await members.name_successor("peer 3")).peer == get_peer_id(BEN)
        for name in ("peer 9", "4", ""):
            with pytest.raises(NotFound):
                await members.remove(name, "", "")
        with pytest.raises(UserError, match="cannot remove this machine"):
            await members.remove(get_peer_id(FOUNDER), "", "")


async def test_the_error_for_a_removed_member_says_who_removed_it(
    autojump_clock: trio.testing.MockClock, harness: ServiceHarness, tmp_path: Path
) -> None:
    members = make_membership(harness, tmp_path)
    async with harness.peer_harness.start():
        await members.remove("peer 4", "", "")
        with pytest.raises(NotFound, match="peer 4 is no longer a member: it was removed by home"):
            await members.set_roles("peer 4", ("submit",))


async def test_replace_invites_a_machine_with_the_same_name_and_roles(
    autojump_clock: trio.testing.MockClock, harness: ServiceHarness, tmp_path: Path
) -> None:
    members = make_membership(harness, tmp_path)
    async with harness.peer_harness.start():
        replaced = await members.replace("peer 3", "", "")
        invitation = invitation_from_text_untrusted(replaced.token)
        assert (invitation.peer_name, invitation.certificate.roles) == ("peer 3", ("admin", "submit"))
        assert get_peer_id(BEN) in harness.peer_harness.replica.state.authority.former
        with pytest.raises(UserError):
            await members.replace("home", "", "")
        assert get_peer_id(FOUNDER) in harness.peer_harness.replica.state.members


@pytest.mark.slow
@pytest.mark.usefixtures("autojump_clock")
async def test_removal_invalidates_the_events_since_a_given_run(tmp_path: Path) -> None:
    history = build_coterie()
    for name in ("good", "bad", "worse"):
        history.write(ANNA, submit(workflow=name))
    harness = ServiceHarness(tmp_path, history, FOUNDER, slots=0)
    members = make_membership(harness, tmp_path)
    async with harness.peer_harness.start():
        runs = harness.service.list_runs(10)
        bad = next(run.run for run in runs if run.workflow == "bad")
        await members.remove("peer 2", bad, "")
        assert [run.workflow for run in harness.service.list_runs(10)] == ["good"]
        with pytest.raises(NotFound):
            await members.remove("peer 3", harness.service.list_runs(10)[0].run, "")


async def test_registered_secrets_are_resealed_for_the_remaining_members(
    autojump_clock: trio.testing.MockClock, harness: ServiceHarness, tmp_path: Path
) -> None:
    peer_harness = harness.peer_harness
    registry = harness.registry

    def readers() -> frozenset[str]:
        (registration,) = peer_harness.replica.state.registrations.values()
        data = harness.blobs.get_path(registration.op.workflow).read_bytes()
        return parse_recipients_untrusted(decode_registration_untrusted(data).secrets)

    async with peer_harness.start(), trio.open_nursery() as nursery:
        await registry.register(RegisterRequest(WITH_SECRET))
        assert get_peer_id(CARL) in readers()
        nursery.start_soon(SecretResealer(peer_harness.peer.node, harness.blobs, peer_harness.key).run)
        await make_membership(harness, tmp_path).remove("peer 4", "", "")
        await trio.testing.wait_all_tasks_blocked()
        assert readers() == {get_peer_id(FOUNDER), get_peer_id(ANNA), get_peer_id(BEN)}
        nursery.cancel_scope.cancel()
