"""Removals as the user of a machine asks for them, and what becomes of secrets."""

from dataclasses import replace
from pathlib import Path

import pytest
import trio.testing

from coterie.cluster.members.membership import MembershipService
from coterie.cluster.members.older_releases import METADATA_KEY, OldReleaseTracker
from coterie.cluster.members.secret_resealer import SecretResealer
from coterie.cluster.members.views import ReadableSecretView
from coterie.cluster.requests import RegisterRequest, SubmitRequest
from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.invitation import invitation_from_text_untrusted
from coterie_protocols.workflow.registration import decode_registration_untrusted
from coterie_protocols.workflow.sealed_secrets import parse_recipients_untrusted
from protocols.building import key, submit
from protocols.removal_vectors import ANNA, BEN, CARL, FOUNDER, coterie, leave
from support.service_harness import ServiceHarness

FILE = """
on: {push: {}, schedule: [{cron: '0 5 * * *'}]}
jobs: {a: {runs-on: gpu, steps: [{run: 'echo ${{ secrets.TOKEN }}'}]}}
"""
WITH_SECRET = SubmitRequest("ci.yml", FILE, "push", secrets={"TOKEN": "hush"})


@pytest.fixture
def house(tmp_path: Path) -> ServiceHarness:
    return ServiceHarness(tmp_path, coterie(), FOUNDER, slots=0)


def membership(house: ServiceHarness, tmp_path: Path) -> MembershipService:
    home = house.peer_harness
    older = OldReleaseTracker(home.peer, home.store)
    return MembershipService(home.peer, house.blobs, home.key, tmp_path, house.service.invite, older)


def peer(number: int) -> PeerId:
    return key(number).peer_id


async def test_the_secrets_that_a_removed_machine_could_read(
    autojump_clock: trio.testing.MockClock, house: ServiceHarness, tmp_path: Path
) -> None:
    members = membership(house, tmp_path)
    async with house.peer_harness.start():
        run = await house.service.submit(WITH_SECRET)
        await house.service.submit(replace(WITH_SECRET, secrets={}, text=FILE.replace("secrets.TOKEN", "github.sha")))
        removed = await members.remove("peer 4", "", "lost")
        assert (removed.peer, removed.name, removed.unnamed) == (peer(CARL), "peer 4", 0)
        assert removed.secrets == (ReadableSecretView("TOKEN", "", ("home",)),)
        later = await members.remove("peer 2", "", "")
        assert later.secrets == ()  # Anna never had the role work
        assert house.service.run(run.run).status == "queued"
        assert {each.name for each in house.service.list_former_members()} == {"peer 2", "peer 4"}


async def test_a_founder_that_left_is_not_called_as_the_coterie(tmp_path: Path) -> None:
    pen = coterie()
    leave(pen, FOUNDER, [ANNA, BEN, CARL])
    house = ServiceHarness(tmp_path, pen, ANNA, slots=0)
    (former,) = house.service.list_former_members()
    assert former.name == f"the founder of {house.peer_harness.replica.state.coterie_name}"


async def test_members_go_by_name_id_or_its_end(
    autojump_clock: trio.testing.MockClock, house: ServiceHarness, tmp_path: Path
) -> None:
    members = membership(house, tmp_path)
    async with house.peer_harness.start():
        assert (await members.set_roles(f"…{peer(CARL)[-8:]}", ("submit",))).roles == ("submit",)
        promoted = await members.set_roles(peer(CARL), ("admin", "work"))
        assert (promoted.roles, promoted.invites) == (("admin", "work"), True)
        assert (await members.name_successor("peer 3")).peer == peer(BEN)
        for name in ("peer 9", "4", ""):
            with pytest.raises(NotFound):
                await members.remove(name, "", "")
        with pytest.raises(UserError, match="the machine itself"):
            await members.remove(peer(FOUNDER), "", "")


async def test_who_is_gone_is_told_from_who_never_was(
    autojump_clock: trio.testing.MockClock, house: ServiceHarness, tmp_path: Path
) -> None:
    members = membership(house, tmp_path)
    async with house.peer_harness.start():
        await members.remove("peer 4", "", "")
        with pytest.raises(NotFound, match="peer 4 is no member any more: home removed it"):
            await members.set_roles("peer 4", ("submit",))


async def test_a_member_with_an_older_release_is_named_also_while_it_is_off(
    autojump_clock: trio.testing.MockClock, house: ServiceHarness, tmp_path: Path
) -> None:
    house.peer_harness.store.set_metadata(METADATA_KEY, peer(BEN))  # as a daemon before this one heard
    members = membership(house, tmp_path)
    async with house.peer_harness.start():
        assert (await members.remove("peer 4", "", "")).unaware == ("peer 3",)


async def test_another_machine_takes_the_place_of_a_lost_one(
    autojump_clock: trio.testing.MockClock, house: ServiceHarness, tmp_path: Path
) -> None:
    members = membership(house, tmp_path)
    async with house.peer_harness.start():
        replaced = await members.replace("peer 3", "", "")
        invitation = invitation_from_text_untrusted(replaced.token)
        assert (invitation.peer_name, invitation.certificate.roles) == ("peer 3", ("admin", "submit"))
        assert peer(BEN) in house.peer_harness.replica.state.authority.former
        with pytest.raises(UserError):
            await members.replace("home", "", "")
        assert peer(FOUNDER) in house.peer_harness.replica.state.members


@pytest.mark.usefixtures("autojump_clock")
async def test_nothing_counts_since_a_run(tmp_path: Path) -> None:
    pen = coterie()
    for name in ("good", "bad", "worse"):
        pen.write(ANNA, submit(workflow=name))
    house = ServiceHarness(tmp_path, pen, FOUNDER, slots=0)
    members = membership(house, tmp_path)
    async with house.peer_harness.start():
        known = house.service.list_runs(10)
        bad = next(run.run for run in known if run.workflow == "bad")
        await members.remove("peer 2", bad, "")
        assert [run.workflow for run in house.service.list_runs(10)] == ["good"]
        with pytest.raises(NotFound):
            await members.remove("peer 3", house.service.list_runs(10)[0].run, "")


async def test_registered_workflows_are_sealed_for_those_who_are_left(
    autojump_clock: trio.testing.MockClock, house: ServiceHarness, tmp_path: Path
) -> None:
    home = house.peer_harness
    registered = WorkflowRegistry(home.peer, house.blobs, home.blob_fetcher, home.key, house.submitter)

    def readers() -> frozenset[str]:
        (known,) = home.replica.state.registrations.values()
        data = house.blobs.get_path(known.op.workflow).read_bytes()
        return parse_recipients_untrusted(decode_registration_untrusted(data).secrets)

    async with home.start(), trio.open_nursery() as nursery:
        await registered.register(RegisterRequest(WITH_SECRET))
        assert peer(CARL) in readers()
        nursery.start_soon(SecretResealer(home.peer, house.blobs, home.key).run)
        await membership(house, tmp_path).remove("peer 4", "", "")
        await trio.testing.wait_all_tasks_blocked()
        assert readers() == {peer(FOUNDER), peer(ANNA), peer(BEN)}
        nursery.cancel_scope.cancel()
