"""A named state has one writer and loses no acknowledged save, whatever happens to the machines."""

from dataclasses import replace
from random import Random
from unittest.mock import AsyncMock

import pytest
import trio

from coterie.features.state.named import upkeep
from coterie.features.state.named.holder import Holder
from coterie.features.state.named.record import Record
from coterie.features.state.named.survey import Survey
from coterie.features.state.upkeep import INTERVAL_S
from coterie_protocols.clock.ops import Rerun
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.clock.submission import RunFacts
from coterie_protocols.clock.transitions import SYNCED_KEY, build_transition
from coterie_protocols.errors import NotAllowed, NotFound, TryLater
from coterie_protocols.replica.history import pruning
from coterie_protocols.replica.queries.repositories import RepositoryQueries
from coterie_protocols.scheduling.named_state import writer_queues
from coterie_protocols.scheduling.repositories import Repository
from simulation.faults import LoseTail, Partition
from simulation.job_state import wait_until
from simulation.named_state import ADDRESS, NamedTeam
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.test_job_state import MEMBERS, NAMES, draw_faults
from support.nightly import mark_nightly

pytestmark = pytest.mark.slow

FETCHED = RunFacts(ref="refs/heads/main", provenance=Provenance("id", "git", is_fetched=True))


@pytest.fixture
def simulate(tmp_path, monkeypatch):
    def run(scene, saves: int = 0, seed: int = 0, faults=(), members=MEMBERS) -> None:
        team = NamedTeam(Swarm(SwarmSettings(seed=seed), members, faults), tmp_path, monkeypatch, saves)
        team.swarm.run(lambda _: scene(team))
        assert not team.violations

    return run


async def choose_voters(team: NamedTeam, *names: str) -> None:
    await team.swarm.until(5)
    machines = team.swarm.machines
    await machines["founder"].peer.set_voters(tuple(machines[name].peer_id for name in names), force=False)


async def check_copies(team: NamedTeam, name: str = "founder") -> None:
    await trio.sleep(3 * INTERVAL_S)
    versions = (await team.get_service(name).describe(ADDRESS)).versions
    assert versions
    assert all(len(version.holders) >= 2 for version in versions), versions


@pytest.mark.parametrize("seed", [*range(4), *mark_nightly(range(4, 60))])
def test_the_guarantees_hold_under_random_faults(simulate, seed: int) -> None:
    chance = Random(seed)
    restored = chance.choice("abc")

    async def scene(team: NamedTeam) -> None:
        runs = [await team.submit() for _ in range(12)]
        for at_s in (40, 100, 160):
            await team.swarm.until(at_s)
            await choose_voters(team, *chance.sample(sorted(NAMES), 3))
        await team.swarm.until(225)
        team.back_up(restored)
        runs += [await team.submit() for _ in range(3)]
        for run in runs:
            assert await team.finish(run) == "success"
        await check_copies(team)
        assert not any("Two writers" in message for message in team.messages)
        assert all(len(client.store.list_entries(ADDRESS)) <= 4 for client in team.clients.values())

    simulate(scene, 4, seed, (*draw_faults(seed), LoseTail(restored, chance.uniform(230, 255), 5, 10)))


def test_twenty_runs_add_twenty_and_wait_without_a_slot(simulate) -> None:
    async def scene(team: NamedTeam) -> None:
        runs = [await team.submit() for _ in range(20)]
        node = team.get_node()
        assert "waiting for the state prices" in node.finality.get_wait_reason(node.runs.get(runs[-1]), "job")
        for run in runs:
            await team.finish(run)
        assert len(team.newest) == 20
        assert not any("Waiting" in message for message in team.messages)

    simulate(scene)


def test_a_full_queue_refuses_the_newest_writer(simulate, monkeypatch) -> None:
    monkeypatch.setattr(writer_queues, "WAITING_WRITERS_MAX", 1)

    async def scene(team: NamedTeam) -> None:
        runs = [await team.submit() for _ in range(3)]
        assert [await team.finish(run) for run in runs] == ["success", "success", "cancelled"]

    simulate(scene, 1)


def test_saves_write_no_events_and_outlast_a_failure(simulate) -> None:
    async def scene(team: NamedTeam) -> None:
        team.status = "failure"
        run = await team.submit()
        await team.wait_for_saves(3)
        lamport = team.get_node().log.lamport
        await team.wait_for_saves(5)
        assert team.get_node().log.lamport == lamport
        await team.finish(run)
        await team.finish(await team.submit())
        assert list(map(len, team.starts)) == [0, 10]

    simulate(scene, 10)


async def restore_the_witness_of_a_lost_writer(team: NamedTeam) -> None:
    await choose_voters(team, "founder")
    await team.submit()
    writer, witness = await team.wait_for_saves(3)
    team.back_up(witness)
    await team.wait_for_saves(3)
    machines = team.swarm.machines
    machines[writer].kill()
    machines[witness].kill()
    await trio.sleep(1)
    machines[witness].allow_start()
    await trio.sleep(120)
    machines[writer].allow_start()
    await wait_until(lambda: len(team.starts) == 2)


def test_a_restored_witness_is_not_believed_alone(simulate) -> None:
    async def scene(team: NamedTeam) -> None:
        await restore_the_witness_of_a_lost_writer(team)
        await team.wait_for_message("its last save may be on")
        await team.wait_for_message("restored from backups")

    simulate(scene, 20)


def test_the_check_fails_if_it_is_believed(simulate, monkeypatch) -> None:
    monkeypatch.setattr(Survey, "is_certain", True)
    with pytest.raises(AssertionError, match="missed an acknowledged save"):
        simulate(restore_the_witness_of_a_lost_writer, 20)


async def replace_a_writer_that_continues(team: NamedTeam) -> None:
    """The successor pauses between its survey and its decision, while the writer saves."""
    await team.submit()
    witnesses = await team.wait_for_saves(3)
    client = team.clients[min(NAMES - set(witnesses))]
    base = client.register.read(ADDRESS)
    survey = await client.survey(base, "fence")
    await team.wait_for_saves(2)
    newest = survey.find_newest()
    if await client.register.replace(base, base.record.end_turn(newest)) and newest.files < len(team.newest):
        team.violations.append("the successor missed an acknowledged save")


def test_a_fenced_writer_needs_the_voters(simulate) -> None:
    simulate(replace_a_writer_that_continues, 10)


def test_the_check_fails_without_fences(simulate, monkeypatch) -> None:
    monkeypatch.setattr(Holder, "fence", AsyncMock())
    with pytest.raises(AssertionError, match="missed an acknowledged save"):
        simulate(replace_a_writer_that_continues, 10)


def test_a_machine_that_is_cut_off_waits_and_says_why(simulate) -> None:
    async def scene(team: NamedTeam) -> None:
        await team.swarm.until(20)
        isolated = await team.submit("a")
        await team.finish(await team.submit())
        await team.wait_for_message("there is no quorum")
        await team.finish(isolated)
        assert list(map(len, team.starts)) == [0, 1]

    simulate(scene, faults=[Partition(frozenset("a"), NAMES - {"a"}, 15, 90)])


def test_a_lost_version_is_rolled_back_with_the_printed_command(simulate) -> None:
    async def scene(team: NamedTeam) -> None:
        await choose_voters(team, "founder")
        await team.finish(await team.submit())
        service = team.get_service()
        await service.fetch_all()
        team.leaving.add("founder")
        await team.finish(await team.submit(on="a"))
        for name in (await service.describe(ADDRESS)).versions[0].holders:
            team.swarm.machines[name].kill()
        run = await team.submit()
        await team.wait_for_message("no reachable machine has version 2")
        assert (await service.explain_waits(run))["job"].endswith("coterie state upload prices --version 1")
        await service.roll_back(ADDRESS, 1)
        await wait_until(lambda: len(team.starts) == 3)
        assert team.starts[2] == team.starts[1]

    with pytest.raises(AssertionError, match="missed an acknowledged save"):
        simulate(scene)


def test_it_survives_pruning_and_the_replacement_of_its_holders(simulate, monkeypatch) -> None:
    monkeypatch.setattr(pruning, "PRUNED_EVENTS_MIN", 10)
    members = [Member("founder", slots=0), Member("a"), Member("b", joins_at_s=900), Member("c", joins_at_s=900)]

    async def scene(team: NamedTeam) -> None:
        for _ in range(3):
            await team.finish(last := await team.submit())
        for _ in range(8):
            await trio.sleep(100)
            await team.finish(await team.submit(state=""))
        assert team.get_node().runs.get(last) is None
        await team.swarm.until(930)
        await choose_voters(team, "b", "c")
        for name in ("a", "founder"):
            await check_copies(team, "b")
            team.swarm.machines[name].kill()
        await check_copies(team, "b")
        assert [version.number for version in (await team.get_service("c").describe(ADDRESS)).versions] == [3, 2]
        await team.finish(await team.submit("b"), "b")
        assert len(team.newest) == 4

    simulate(scene, members=[replace(member, keep_s=200, known_s=100) for member in members])


def test_only_its_creator_or_an_admin_changes_it_between_turns(simulate) -> None:
    async def scene(team: NamedTeam) -> None:
        run = await team.submit("a")
        await team.wait_for_saves(2)
        with pytest.raises(TryLater, match="writes the state prices"):
            await team.get_service("a").remove(ADDRESS)
        await team.finish(run, "a")
        with pytest.raises(NotAllowed):
            await team.get_service("b").remove(ADDRESS)
        guest = team.clients["guest"].register
        with pytest.raises(NotAllowed):
            await guest.replace(base := guest.read(ADDRESS), base.record)
        await team.get_service("a").remove(ADDRESS)
        await wait_until(lambda: not any(client.store.list_addresses() for client in team.clients.values()))

    simulate(scene, 4, members=(*MEMBERS, Member("guest", roles=("submit",))))


def test_each_kind_of_run_has_its_space(simulate) -> None:
    async def scene(team: NamedTeam) -> None:
        async def derive(name: str, **fields):
            run = await team.submit(name, state="", **fields)
            await team.finish(run, "guest")
            runs = team.get_node("guest").runs
            return run, runs.get_state_access(runs.get(run), "prices")

        fetched, main = await derive("a", facts=FETCHED)
        assert main.address == replace(ADDRESS, topic="state/repository/id", ref="refs/heads/main")
        assert not main.restriction
        _, pull = await derive("a", facts=replace(FETCHED, provenance=replace(FETCHED.provenance, pull_request=7)))
        assert pull.address.ref == "refs/heads/main:pull/7"
        for flag in ("is_shadow", "is_fork"):
            _, other = await derive("a", facts=replace(FETCHED, provenance=replace(FETCHED.provenance, **{flag: True})))
            assert other.restriction
        private, forged = await derive("guest", facts=FETCHED)
        assert forged.address.private_owner == team.get_node("guest").me
        _, repeated = await derive("founder", rerun=Rerun(private, 2))
        assert repeated == forged
        submitted, shared = await derive("b")
        assert shared.address == ADDRESS
        for run, access in ((fetched, main), (submitted, shared)):
            _, repeated = await derive("guest", rerun=Rerun(run, 2))
            assert repeated.address == access.address
            assert repeated.restriction

    simulate(scene, members=(*MEMBERS, Member("guest", roles=("submit",))))


async def count_units(team: NamedTeam, ref: str, pull_request: int = 0) -> int:
    """Run a job on a ref, and return how many units of work its state had at the start."""
    team.acknowledged = [()]  # the team checks the history of one state at a time
    ref = ref if ref.startswith("refs/") else f"refs/heads/{ref}"
    provenance = replace(FETCHED.provenance, pull_request=pull_request)
    await team.finish(await team.submit(facts=RunFacts(ref=ref, provenance=provenance)))
    return len(team.starts[-1])


def locate(branch: str):
    return replace(ADDRESS, topic="state/repository/id", ref=f"refs/heads/{branch}")


@pytest.fixture
def set_default(monkeypatch):
    def record(branch: str) -> None:
        repository = Repository("id", "example.org/a/b", "added", "git", default_branch=branch)
        monkeypatch.setattr(RepositoryQueries, "get", lambda *_: repository)

    return record


def test_a_run_with_the_authority_of_a_branch_gets_nothing_from_the_head(simulate) -> None:
    async def scene(team: NamedTeam) -> None:
        await count_units(team, "main")
        for count in (1, 2, 3):
            assert await count_units(team, "refs/pull/7/merge", 7) == count
        for count in (1, 2):
            assert await count_units(team, "main", 7) == count
        assert await count_units(team, "main") == 1

    simulate(scene)


def test_a_new_default_branch_continues_whatever_has_run_in_between(simulate, set_default) -> None:
    async def scene(team: NamedTeam) -> None:
        await count_units(team, "main")
        set_default("trunk")
        assert await count_units(team, "main") == 1  # its plan still names main as the default, as a rerun's does
        assert await count_units(team, "topic") == 2
        team.status = "failure"
        assert await count_units(team, "trunk") == 2
        team.status = "success"
        for count in (2, 3):
            assert await count_units(team, "trunk") == count
        set_default("next")
        assert await count_units(team, "main") == 2
        assert await count_units(team, "next") == 4
        assert not any("already has a state" in message for message in team.messages)
        set_default("topic")
        assert await count_units(team, "topic") == 3
        await team.wait_for_message("--ref refs/heads/next")

    simulate(scene)


async def rewrite_as_older_release(team: NamedTeam, address, **changes) -> None:
    register = team.clients["founder"].register
    base = await register.settle(address)
    assert await register.replace(base, replace(base.record, default_ms=None, saved_by="", **changes))


def test_an_older_release_does_not_hide_the_former_default_branch(simulate, set_default) -> None:
    async def scene(team: NamedTeam) -> None:
        await count_units(team, "main")
        set_default("trunk")
        await rewrite_as_older_release(team, locate("main"), was_default=False)
        assert await count_units(team, "trunk") == 1

    simulate(scene)


@pytest.mark.parametrize("has_run", [False, True])
def test_a_removal_starts_a_new_default_branch_over(simulate, set_default, has_run: bool) -> None:
    async def scene(team: NamedTeam) -> None:
        await count_units(team, "main")
        set_default("trunk")
        if has_run:
            await count_units(team, "trunk")
        await team.get_service().remove(locate("trunk"))
        with pytest.raises(NotFound):
            await team.get_service().remove(locate("trunk"))
        assert await count_units(team, "main") == 1
        assert await count_units(team, "topic") == 0
        for team.status in ("failure", "success"):
            assert await count_units(team, "trunk") == 0

    simulate(scene)


@pytest.mark.parametrize("is_older", [False, True])
def test_an_upload_outlasts_failed_jobs(simulate, is_older: bool) -> None:
    async def scene(team: NamedTeam) -> None:
        team.status = "failure"
        await team.finish(await team.submit())
        service = team.get_service()
        await service.roll_back(ADDRESS, 1)  # this uploads a copy, as version 2
        if is_older:
            await rewrite_as_older_release(team, ADDRESS, last_success=None)
        for _ in range(2):
            await team.finish(await team.submit())
        await check_copies(team)
        await service.roll_back(ADDRESS, 2)
        assert (await service.describe(ADDRESS)).versions[0].files == 1

    simulate(scene, 1)


def test_a_rollback_keeps_the_content_of_both_successes(simulate) -> None:
    async def scene(team: NamedTeam) -> None:
        for _ in range(2):
            await team.finish(await team.submit())
        for number in (2, 1):
            await team.get_service().roll_back(ADDRESS, number)
            assert {version.files for version in (await team.get_service().describe(ADDRESS)).versions} == {1, 2}

    simulate(scene)


def test_a_job_names_another_machine_that_has_saved_last(simulate) -> None:
    async def scene(team: NamedTeam) -> None:
        async def find_saver(submitter: str) -> str:
            await team.finish(await team.submit(submitter, on="c"))
            return team.messages[-1].partition("last saved by")[2].strip(" .")

        assert [await find_saver(name) for name in "aabb"] == ["", "", "a", ""]
        await team.get_service().roll_back(ADDRESS, 4)
        assert await find_saver("b") == "founder"
        await rewrite_as_older_release(team, ADDRESS)
        assert await find_saver("a") == "b"

    simulate(scene)


def test_saves_that_forced_voters_have_lost_are_reported(simulate) -> None:
    async def scene(team: NamedTeam) -> None:
        await choose_voters(team, "a")
        await team.swarm.until(20)
        await team.finish(await team.submit("a"), "a")
        founder = team.swarm.machines["founder"]
        await team.swarm.until(100)
        await founder.peer.set_voters((founder.peer_id,), force=True)
        await team.submit()
        await team.swarm.until(260)
        await team.submit()
        await team.wait_for_message("Two writers continued one version")

    with pytest.raises(AssertionError, match="missed an acknowledged save"):
        simulate(scene, faults=[Partition(frozenset("a"), NAMES - {"a"}, 15, 200)])


def test_only_the_states_of_deleted_branches_and_pull_requests_expire(simulate, monkeypatch) -> None:
    monkeypatch.setattr(upkeep, "DELETED_REF_DAYS", 100 / 86_400)
    repository = Repository("id", "example.org/a/b", "added", "git")
    monkeypatch.setattr(RepositoryQueries, "get", lambda *_: repository)

    async def scene(team: NamedTeam) -> None:
        for ref, cursors in {"refs/heads/main": {"refs/heads/main": "abc"}, "refs/heads/gone": {}}.items():
            team.acknowledged = [()]
            await team.finish(await team.submit(facts=replace(FETCHED, ref=ref)))
            node = team.get_node()
            cursors[SYNCED_KEY] = "0"
            await node.observe(
                [build_transition(repository.cursor_topic, ref, None, cursors, node.me, node.now().wall_ms)]
            )
        await count_units(team, "main", pull_request=7)
        await trio.sleep(50)
        assert len(await team.get_service().describe_all()) == 3
        await trio.sleep(100)
        assert [state.ref for state in await team.get_service().describe_all()] == ["refs/heads/main"]

    simulate(scene)


def test_a_deleted_default_branch_keeps_its_state_for_the_next(simulate, monkeypatch, set_default) -> None:
    monkeypatch.setattr(upkeep, "DELETED_REF_DAYS", 0)

    async def scene(team: NamedTeam) -> None:
        await count_units(team, "main")
        set_default("trunk")
        node = team.get_node()
        topic = node.coterie.repositories.get("id").cursor_topic
        await node.observe([build_transition(topic, FETCHED.ref, None, {SYNCED_KEY: "0"}, node.me, node.now().wall_ms)])
        await trio.sleep(3 * INTERVAL_S)
        assert await count_units(team, "trunk") == 1
        await wait_until(lambda: team.clients["founder"].register.read(locate("main")).record == Record())

    simulate(scene)
