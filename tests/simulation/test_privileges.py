"""What temporary members and members without a sandbox are given. See SPEC.md sections 6 and 8.2."""

from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random

import pytest
import trio

from coterie.cluster.members.invitations import check_temporary_invitation
from coterie.cluster.secrets.given_values import WORKERS, GivenValues
from coterie.cluster.secrets.recipients import list_registration_readers, list_run_readers
from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.secrets.shared_store import SharedStore
from coterie.cluster.secrets.value_store import ValueStores
from coterie.features.state.named import holder
from coterie.features.state.named.survey import Unavailable
from coterie.node.peer.peer import Peer
from coterie.node.ports.network import Unreachable
from coterie.node.transfer.fetch_access import RestrictedFetches
from coterie_protocols.clock.ops import Artifact, RunFacts, RunId, TaskSpec
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError
from coterie_protocols.membership.authority import Authority
from coterie_protocols.policy import Policy
from coterie_protocols.privileges import PRIVILEGES, format_privilege_labels
from coterie_protocols.scheduling.claims.candidates import Candidates
from coterie_protocols.scheduling.repositories import INDEX_TOPIC
from coterie_protocols.sync.messages import PRIVILEGES_VERSION
from coterie_protocols.sync.requests import AwaitRequest, BlobRequest, LogRequest, encode_request
from simulation import runner
from simulation.checkers import CheckFailed
from simulation.deployments import build_submit
from simulation.faults import Crash
from simulation.named_state import ADDRESS, NamedTeam
from simulation.scenario import random_faults
from simulation.swarm import Member, Swarm, SwarmSettings, create_coterie
from simulation.test_finality import TASK_S, describe, look, simulate
from support.nightly import mark_nightly

FOUNDER = Member("founder", labels=frozenset({"founder"}))
SPOT = Member("spot", ("work",), labels=frozenset({"spot"}), is_temporary=True)
OTHER = replace(SPOT, name="other", labels=frozenset({"other"}))
ANYWHERE = TaskSpec("job", "job", (), ())
ON_SPOT = replace(ANYWHERE, labels=("spot",))
ON_FOUNDER = replace(ANYWHERE, labels=("founder",))
DONE_S = 3 * TASK_S
NEEDS = {
    "protected": ((replace(ON_SPOT, protected=True),), {}),
    "state": ((replace(ON_SPOT, state="ledger"),), {}),
    "secrets": ((ON_SPOT,), {"facts": RunFacts(secret_jobs=("job",))}),
    "files": ((ON_SPOT,), {"event": "workflow_run"}),
}
"""For each privilege, the tasks and the other fields of a run that needs it."""


async def submit(swarm: Swarm, *tasks: TaskSpec, name: str = "founder", **changes: object) -> tuple[RunId, Cid]:
    """Submit a run with a plan and a source tree of its own. Return it with the latter."""
    machine = swarm.machines[name]
    title = f"{name} {len(machine.replica.runs.all)} {trio.current_time()}"
    plan, source = (swarm.blob(name, f"{kind} of {title}".encode()) for kind in ("plan", "source"))
    return await machine.peer.node.submit(replace(build_submit(plan, *tasks), source=source, **changes)), source


async def is_served(swarm: Swarm, request, client: str = "spot", server: str = "founder") -> bool:
    """Ask as a modified daemon would, whatever its own scheduler wants."""
    network = swarm.machines[client].network
    try:
        async with network.fetch(swarm.machines[server].peer_id, encode_request(request)) as chunks:
            return bool([chunk async for chunk in chunks])
    except Unreachable:
        return False


def test_it_gets_the_files_of_a_run_only_while_it_may_take_a_job() -> None:
    async def scenario(swarm: Swarm) -> None:
        _, earlier = await submit(swarm, ON_FOUNDER)
        await trio.sleep(DONE_S)
        foreign_run, foreign = await submit(swarm, ON_FOUNDER)
        run, source = await submit(swarm, ON_SPOT)
        await trio.sleep(TASK_S / 2)
        assert await is_served(swarm, BlobRequest(source))
        for blob in (earlier, foreign):
            assert not await is_served(swarm, BlobRequest(blob))
            assert not await is_served(swarm, AwaitRequest(blob))
        assert not await is_served(swarm, LogRequest(foreign_run, "job", 1, 0, False))
        await trio.sleep(DONE_S)
        assert describe(swarm, "founder", run) == ("success", "final")
        assert not await is_served(swarm, BlobRequest(source))
        assert not swarm.machines["spot"].files.has(foreign)

    simulate(scenario, members=[FOUNDER, SPOT])


def test_it_cannot_pose_as_the_machine_that_a_job_names() -> None:
    async def scenario(swarm: Swarm) -> None:
        assert label == swarm.machines["founder"].peer_id.lower()
        _, source = await submit(swarm, replace(ANYWHERE, labels=(label,)))
        await trio.sleep(TASK_S / 2)
        assert not await is_served(swarm, BlobRequest(source))

    label = create_coterie(0).founder.peer_id.lower()
    simulate(scenario, members=[FOUNDER, replace(SPOT, labels=frozenset({label}))])


@pytest.mark.parametrize("is_granted", [False, True])
@pytest.mark.parametrize("privilege", PRIVILEGES)
def test_a_job_that_needs_a_privilege_runs_there_only_with_it(privilege: str, is_granted: bool) -> None:
    async def scenario(swarm: Swarm) -> None:
        tasks, changes = NEEDS[privilege]
        run, source = await submit(swarm, *tasks, **changes)
        await trio.sleep(DONE_S)
        assert describe(swarm, "founder", run)[0] == ("success" if is_granted else "queued")
        assert swarm.machines["spot"].files.has(source) == is_granted

    others = [item for item in PRIVILEGES if item not in (privilege, "files")]
    simulate(scenario, members=[FOUNDER, replace(SPOT, privileges=(privilege,) if is_granted else tuple(others))])


def test_the_voters_grant_no_protected_job_to_a_machine_that_ignores_its_restrictions(monkeypatch) -> None:
    async def scenario(swarm: Swarm) -> None:
        spot, restrict = swarm.machines["spot"].peer_id, Candidates.get_restriction
        monkeypatch.setattr(
            Candidates, "get_restriction", lambda self, *args: "" if self.me == spot else restrict(self, *args)
        )
        run, source = await submit(swarm, replace(ON_SPOT, protected=True))
        await trio.sleep(DONE_S)
        replica, known = look(swarm, "founder", run)
        [claim] = known.get_claims("job")
        assert not swarm.journal.attempts
        assert not swarm.machines["spot"].files.has(source)
        assert replica.runs.find_held_claim(known, claim.cid, spot) is None  # it gets no token either
        assert "upgrade or remove it" in replica.finality.get_wait_reason(known, "job")

    simulate(scenario, members=[FOUNDER, SPOT])


def test_an_artifact_passes_between_them_but_naming_an_old_file_gives_no_access(monkeypatch) -> None:
    async def scenario(swarm: Swarm) -> None:
        _, earlier = await submit(swarm, ON_FOUNDER)
        await trio.sleep(DONE_S)
        made, run_task = swarm.blob("other", b"made here"), runner.FakeRunner.run

        async def upload(self, task, log, report, store):
            for blob in (made, earlier) if task.task == "build" else ():
                store.add_artifact(Artifact(blob, blob, 9))
            return await run_task(self, task, log, report, store)

        monkeypatch.setattr(runner.FakeRunner, "run", upload)
        run, _ = await submit(swarm, TaskSpec("build", "build", (), ("other",)), replace(ON_SPOT, needs=("build",)))
        await trio.sleep(1.5 * TASK_S)
        assert await is_served(swarm, BlobRequest(made))
        assert not await is_served(swarm, BlobRequest(earlier))
        access, spot = swarm.machines["founder"].replica.capacity.file_access, swarm.machines["spot"].peer_id
        assert not access.may_read_blob(spot, earlier, attached_to=[run])
        part = swarm.blob("founder", b"the result of an item")
        assert access.may_read_blob(spot, part, attached_to=[run])
        assert not access.may_read_blob(spot, part)
        assert access.may_read_saves(spot, run, "job")
        assert not access.may_read_saves(spot, run, "build")

    simulate(scenario, members=[FOUNDER, SPOT, OTHER])


@pytest.mark.parametrize("privileges", [(), ("files",)])
def test_a_plan_is_gossiped_only_if_every_member_may_read_it(monkeypatch, privileges) -> None:
    async def scenario(swarm: Swarm) -> None:
        received: list[bytes] = []
        monkeypatch.setattr(swarm.machines["spot"].blob_fetcher, "keep_plan", received.append)
        await submit(swarm, ON_FOUNDER)
        await trio.sleep(DONE_S)
        assert bool(received) == bool(privileges)

    simulate(scenario, members=[FOUNDER, replace(SPOT, privileges=privileges)])


def test_secrets_are_encrypted_only_for_those_with_the_privilege(tmp_path: Path, monkeypatch) -> None:
    async def scenario(swarm: Swarm) -> None:
        founder = swarm.machines["founder"]
        node, key = founder.peer.node, founder.settings.key
        me, spot, other = (swarm.machines[name].peer_id for name in ("founder", "spot", "other"))
        store = SharedStore(node, key)
        service = SharedValueService(node, store, ValueStores.in_directory(tmp_path, founder.wall_ms), founder.wall_ms)
        await service.set_value("secret", "", "", "KEY", "value")
        [record] = store.records.read_all().values()
        assert store.get_recipients(record) == {me, other}
        assert GivenValues(node, key).list_audience(WORKERS) == {me, other}
        assert set(list_run_readers(node, {"": {"KEY": "value"}})) == {me, spot, other}
        assert set(list_run_readers(node, {"production": {"KEY": "value"}})) == {me, other}
        assert list_registration_readers(node) == [me]

        with monkeypatch.context() as older:  # release 0.7.0 would undo every copy that leaves it out
            older.setattr(store, "list_readers", lambda *_, **__: [me, spot, other])
            await service.set_value("secret", "", "", "KEY", "another value")
        with trio.move_on_after(DONE_S):
            await store.reseal_forever(node)
        [record] = store.records.read_all().values()
        assert store.get_recipients(record) == {me, spot, other}

    simulate(scenario, members=[FOUNDER, SPOT, replace(OTHER, privileges=("secrets",))])


def test_an_invitation_is_refused_while_a_member_would_withhold_nothing() -> None:
    async def scenario(swarm: Swarm) -> None:
        check = partial(check_temporary_invitation, swarm.machines["founder"].replica, ["work"])
        with pytest.raises(UserError, match=r"release 0\.7 .*: old"):
            check(format_privilege_labels(["files"]))
        check(format_privilege_labels(PRIVILEGES))

    simulate(scenario, members=[FOUNDER, Member("old", version=PRIVILEGES_VERSION - 1)])


def test_a_machine_without_a_sandbox_runs_only_its_own_jobs() -> None:
    async def scenario(swarm: Swarm) -> None:
        job = replace(ANYWHERE, labels=("bare",))
        runs = {name: (await submit(swarm, job, name=name))[0] for name in ("founder", "bare")}
        for name in ("founder", "bare"):  # it polls a repository that this member has added
            await swarm.machines[name].peer.node.write_notes(INDEX_TOPIC, {name: f"forge.test/acme/{name}"})
            await trio.sleep(1)
            facts = RunFacts(provenance=Provenance(name, "gitea", is_fetched=True))
            runs[f"push to {name}"], _ = await submit(swarm, job, name="bare", facts=facts)
        await trio.sleep(DONE_S)
        statuses = {name: describe(swarm, "founder", run)[0] for name, run in runs.items()}
        assert statuses == {
            "founder": "queued",
            "bare": "success",
            "push to founder": "queued",
            "push to bare": "success",
        }

    bare = Member("bare", labels=frozenset({"bare"}), policy=Policy(lacks_sandbox=True))
    simulate(scenario, members=[FOUNDER, bare])


def simulate_greedy_machine(seed: int) -> None:
    """Under random faults, a temporary machine keeps asking every member for every file."""

    async def scenario(swarm: Swarm) -> None:
        _, earlier = await submit(swarm, ANYWHERE)
        forbidden, rng = [earlier], Random(seed)
        await swarm.until(95)
        runs: list[RunId] = []
        for _ in range(30):
            await trio.sleep(5)
            is_forbidden = rng.random() < 0.5
            job = rng.choice((ON_FOUNDER, replace(ANYWHERE, protected=True))) if is_forbidden else ANYWHERE
            run, source = await submit(swarm, job)
            runs.append(run)
            forbidden += [source] * is_forbidden
            for blob in forbidden if swarm.machines["spot"].peer is not None else ():
                with suppress(trio.TooSlowError), trio.fail_after(5):
                    if await is_served(swarm, BlobRequest(blob), server=rng.choice(("founder", "b", "c"))):
                        raise CheckFailed("a temporary machine was served a file that it may not read")
        await swarm.wait_for_quiescence()
        assert not any(map(swarm.machines["spot"].files.has, forbidden))
        assert not any(describe(swarm, "founder", run)[0] in ("queued", "running") for run in runs)
        assert any(attempt.machine == "spot" for attempt in swarm.journal.attempts)

    # A member that has not heard of the end of a run still serves its files, so the faults begin after the first one.
    faults = [replace(fault, **shift(fault)) for fault in random_faults(Random(f"{seed}/privileges"), ["b", "c"])]
    members = [FOUNDER, Member("b"), Member("c"), replace(SPOT, joins_at_s=60)]
    simulate(scenario, *faults, Crash("spot", 150, 10), members=members, acquainted=False)


def shift(fault: object) -> dict[str, float]:
    return {name: getattr(fault, name) + 90 for name in ("at_s", "from_s", "to_s") if hasattr(fault, name)}


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3, *mark_nightly(range(4, 40))])
def test_random_faults_give_it_no_file_that_it_may_not_read(seed: int) -> None:
    simulate_greedy_machine(seed)


@pytest.mark.slow
def test_the_check_fails_if_the_holders_do_not_enforce_the_rule(monkeypatch) -> None:
    monkeypatch.setattr(RestrictedFetches, "_may_read", lambda *_: True)
    with pytest.raises(CheckFailed, match="was served a file"):
        simulate_greedy_machine(1)


def simulate_shared_secrets(seed: int, directory: Path) -> None:
    """Under random faults, an admin keeps replacing secrets, and the members re-encrypt them for those that join."""
    late = Member("late", joins_at_s=70)
    granted = replace(OTHER, privileges=("secrets",), joins_at_s=50)
    members = [FOUNDER, Member("b"), Member("c"), replace(SPOT, joins_at_s=30), granted, late]
    faults = random_faults(Random(f"{seed}/secrets"), ["b", "c"])
    swarm = Swarm(SwarmSettings(seed=seed), members, faults)

    def open_store(name: str) -> SharedStore:
        return SharedStore(swarm.machines[name].peer.node, swarm.machines[name].settings.key)

    async def reseal(name: str, peer: Peer) -> None:
        await SharedStore(peer.node, swarm.machines[name].settings.key).reseal_forever(peer.node)

    async def scene(swarm: Swarm) -> None:
        await swarm.until(10)
        founder = swarm.machines["founder"]
        stores = ValueStores.in_directory(directory, founder.wall_ms)
        service = SharedValueService(founder.peer.node, open_store("founder"), stores, founder.wall_ms)
        rng = Random(seed)
        await service.set_value("secret", "", "", "OLD", "from before they joined")
        for number in range(20):
            await trio.sleep(5)
            await service.set_value("secret", "", rng.choice(("", "production")), "KEY", f"value {number}")
        await swarm.wait_for_quiescence()
        await trio.sleep(DONE_S)
        records = open_store("spot").records.read_all().values()
        assert len(records) == 3
        if open_store("spot").list_readable_by(swarm.machines["spot"].peer_id):
            raise CheckFailed("a secret was encrypted for a temporary machine")
        assert not any(map(open_store("spot").decrypt, records))
        for name in ("other", "late"):
            assert all(map(open_store(name).decrypt, records))

    for name, machine in swarm.machines.items():
        machine.companions.append(partial(reseal, name))
    swarm.run(scene)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3, *mark_nightly(range(4, 40))])
def test_random_faults_encrypt_no_shared_secret_for_it(tmp_path: Path, seed: int) -> None:
    simulate_shared_secrets(seed, tmp_path)


@pytest.mark.slow
def test_the_check_fails_if_the_members_encrypt_for_every_worker(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(Authority, "lacks_privilege", lambda *_: False)
    with pytest.raises(CheckFailed, match="was encrypted"):
        simulate_shared_secrets(1, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("is_enforced", [True, False])
@pytest.mark.parametrize("seed", [1, 2, *mark_nightly(range(3, 20))])
def test_random_faults_give_it_no_named_state(tmp_path: Path, monkeypatch, seed: int, is_enforced: bool) -> None:
    if not is_enforced:
        monkeypatch.setattr(holder, "require_state_privilege", lambda *_: None)
    faults = random_faults(Random(f"{seed}/state"), ["b", "c"])
    swarm = Swarm(SwarmSettings(seed=seed), [FOUNDER, Member("b"), Member("c"), SPOT], faults)
    team = NamedTeam(swarm, tmp_path, monkeypatch, saves=1)
    fetched: list[int] = []

    async def scene(_: Swarm) -> None:
        for _ in range(6):
            assert await team.finish(await team.submit()) == "success"
            client = team.clients["spot"]  # it asks as a modified daemon would
            base = client.register.read(ADDRESS)
            if version := base.record.current:
                with suppress(Unavailable):
                    await client.fetch(await client.survey(base), version)
                    fetched.append(version.number)
        assert team.clients["spot"].register.read(ADDRESS).record.current

    swarm.run(scene)
    assert bool(fetched) != is_enforced
    assert not any(attempt.machine == "spot" for attempt in swarm.journal.attempts)
