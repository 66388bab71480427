"""No work starts while a member is older than release 0.7.0, and none is lost by that (SPEC.md, section 13.2)."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from random import Random

import pytest
import trio

from coterie_protocols.clock.ops import Claim, Register, Submit, TaskSpec
from coterie_protocols.effects import Save
from coterie_protocols.names import FORMATS_LABEL
from coterie_protocols.replica.local_requests import MEETING_S_MAX
from coterie_protocols.scheduling.triggers.workflow_starter import TRIGGER_AGE_MS_MAX
from coterie_protocols.scheduling.versions import MemberVersions, OnHold
from coterie_protocols.sync.messages import MEMBER_VERSION_MIN, VERSION
from simulation.checkers import Checkers, CheckFailed, require
from simulation.faults import Crash, Fault, Partition
from simulation.machine import Machine
from simulation.runner import Work
from simulation.scenario import FAULT_PERIOD_S, random_faults
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.test_finality import build_submit, describe, settle, submit
from support.nightly import mark_nightly

OUTDATED = MEMBER_VERSION_MIN - 1
MEMBERS = (Member("founder"), Member("new"), Member("old", version=OUTDATED, labels=frozenset({"old"})))
NAMES = [member.name for member in MEMBERS]
FOREVER_S = 100_000


@pytest.fixture(autouse=True)
def earlier_releases_do_not_hold(monkeypatch: pytest.MonkeyPatch) -> None:
    find_outdated = MemberVersions.find_outdated
    monkeypatch.setattr(
        MemberVersions, "find_outdated", lambda self: find_outdated(self) if self.version == VERSION else []
    )


@pytest.fixture(autouse=True)
def check_the_hold(monkeypatch: pytest.MonkeyPatch) -> None:
    """Compare with the machines' real versions. One can only rise here, so no knowledge of it can excuse a start."""
    watch, machines = Checkers.watch, dict[str, Machine]()

    def watch_starts(self, machine, replica, stimulus, effects, now) -> None:
        watch(self, machine, replica, stimulus, effects, now)
        machines[machine.peer_id] = machine
        events = (item.event for item in effects if isinstance(item, Save))
        own = [op for event in events if event.header.author == machine.peer_id for op in event.ops]
        if replica.settings.version == VERSION and any(isinstance(op, Submit | Register | Claim) for op in own):
            versions = [machines[peer].settings.replica.version for peer in replica.state.members if peer in machines]
            require(min(versions) >= MEMBER_VERSION_MIN, machine.name, "it started work on hold")

    monkeypatch.setattr(Checkers, "watch", watch_starts)


def simulate(
    scene: Callable[[Swarm], Awaitable[None]],
    *faults: Fault,
    members: Sequence[Member] = MEMBERS,
    seed: int = 0,
    acquainted: bool = True,
) -> None:
    Swarm(SwarmSettings(seed, Work(median_s=2.0, sigma=0), acquainted=acquainted), members, faults).run(scene)


def install(machine: Machine, version: int = VERSION) -> None:
    machine.settings = replace(machine.settings, replica=replace(machine.settings.replica, version=version))


async def upgrade(machine: Machine, version: int = VERSION) -> None:
    machine.terminate(finish=True)
    await trio.sleep(5)
    install(machine, version)
    machine.allow_start()


def simulate_random_upgrade(seed: int) -> None:
    rng = Random(f"{seed}/outdated")

    async def scene(swarm: Swarm) -> None:
        for at_s in sorted(rng.uniform(2, FAULT_PERIOD_S) for _ in range(12)):
            await swarm.until(at_s)
            name = rng.choice(NAMES)
            swarm.submit(name, build_submit(swarm.blob(name, f"plan {at_s}".encode())))
        await swarm.until(FAULT_PERIOD_S + 60)
        await upgrade(swarm.machines["old"], rng.choice((MEMBER_VERSION_MIN, VERSION)))
        await trio.sleep(15)
        await submit(swarm, "new")
        await settle(swarm)

    simulate(scene, *random_faults(rng, NAMES), seed=seed)


@pytest.mark.parametrize("seed", [1, 2, 3, *mark_nightly(range(4, 60))])
def test_no_work_starts_before_the_upgrade_and_all_ends_after_it(seed: int) -> None:
    simulate_random_upgrade(seed)


def test_the_check_fails_without_the_hold(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MemberVersions, "find_outdated", lambda _: [])
    with pytest.raises(CheckFailed, match="started work on hold"):
        simulate_random_upgrade(1)


def test_a_member_on_hold_syncs_votes_and_cancels() -> None:
    async def scene(swarm: Swarm) -> None:
        await swarm.until(5)
        run = await submit(swarm, "old")
        stuck = await submit(swarm, "old", TaskSpec("job", "job", (), ("nowhere",)))
        await swarm.until(30)
        await swarm.machines["founder"].peer.node.cancel(stuck, "")
        await swarm.until(40)
        assert describe(swarm, "new", run) == ("success", "final")
        assert describe(swarm, "old", stuck) == ("cancelled", "final")

    simulate(scene)


def test_an_offline_member_holds_until_it_is_removed() -> None:
    async def scene(swarm: Swarm) -> None:
        await swarm.until(5)
        waiting = await submit(swarm, "old", TaskSpec("job", "job", (), (FORMATS_LABEL,)))
        await swarm.until(60)
        with pytest.raises(OnHold, match=r"0\.7 or later: old runs 0\.6") as caught:
            await submit(swarm, "new")
        assert "coterie peer remove old" in caught.value.hint
        assert not swarm.journal.attempts

        await swarm.machines["founder"].peer.remove(swarm.machines["old"].peer_id, None, "")
        run = await submit(swarm, "founder")
        await swarm.until(90)
        assert describe(swarm, "new", run) == describe(swarm, "new", waiting) == ("success", "final")

    simulate(scene, Crash("old", 10, FOREVER_S), Crash("new", 20, 5))


def test_an_upgrade_counts_even_if_only_a_third_member_has_seen_it() -> None:
    async def scene(swarm: Swarm) -> None:
        await swarm.until(15)
        await upgrade(swarm.machines["old"])
        await swarm.until(120)
        await submit(swarm, "new")

    partition = Partition(frozenset({"new"}), frozenset({"founder", "old"}), 10, 50)
    simulate(scene, partition, Crash("old", 40, FOREVER_S))


@pytest.mark.parametrize(("down_s", "is_accepted"), [(MEETING_S_MAX / 2, True), (FOREVER_S, False)])
def test_a_request_after_the_start_waits_briefly_for_the_real_version(down_s: float, is_accepted: bool) -> None:
    async def scene(swarm: Swarm) -> None:
        await swarm.until(11)
        install(swarm.machines["old"])
        await swarm.until(15.5)
        swarm.submit("founder", build_submit(swarm.blob("founder")))
        await swarm.until(16 + MEETING_S_MAX)
        assert not swarm.machines["founder"].asking
        assert bool(swarm.acknowledged) == is_accepted

    simulate(scene, Crash("founder", 10, 5), Crash("old", 10, 5 + down_s), members=MEMBERS[::2])


def test_triggers_that_are_due_on_hold_start_after_it() -> None:
    """The outdated member has lost the role with which it would start them itself."""

    async def scene(swarm: Swarm) -> None:
        await swarm.until(5)
        founder, old = swarm.machines["founder"], swarm.machines["old"]
        old.register(Register("tick", swarm.blob("old"), None, ("schedule",), (("*/10 * * * *", "UTC"),), "latest"))
        old.register(Register("follower", swarm.blob("old"), None, ("workflow_run",), ()))
        await swarm.until(10)
        await founder.peer.set_roles(old.peer_id, frozenset({"work"}))
        await swarm.until(15)
        install(founder, MEMBER_VERSION_MIN)
        await upgrade(founder, MEMBER_VERSION_MIN)
        await swarm.until(30)
        followed = await submit(swarm, "founder")
        founder.kill()
        await swarm.until(40)
        await upgrade(founder)
        await trio.sleep(1.5 * TRIGGER_AGE_MS_MAX / 1000)
        assert [run.id for run in founder.replica.runs.all] == [followed]

        await upgrade(old)
        await trio.sleep(30)
        keys = [run.origin.trigger_key for run in founder.replica.runs.all if run.origin.trigger_key]
        assert [key.workflow for key in keys].count("tick") == 1
        assert f"workflow_run/{followed}/completed" in [key.key for key in keys]

    simulate(scene, members=MEMBERS[::2])


def test_an_outdated_machine_cannot_join_and_holds_nothing() -> None:
    async def scene(swarm: Swarm) -> None:
        await swarm.until(30)
        assert swarm.machines["old"].peer_id not in swarm.machines["founder"].replica.members
        assert not swarm.machines["new"].replica.members.outdated

    simulate(scene, acquainted=False)


def test_release_0_7_leaves_the_newest_formats_to_others() -> None:
    async def scene(swarm: Swarm) -> None:
        await swarm.until(5)
        tasks = [TaskSpec(f"job-{number}", f"job-{number}", (), (FORMATS_LABEL,)) for number in range(6)]
        run = await submit(swarm, "previous", *tasks)
        await settle(swarm)
        assert describe(swarm, "previous", run) == ("success", "final")
        assert [attempt.machine for attempt in swarm.journal.attempts] == ["founder"] * len(tasks)

    simulate(scene, members=[Member("founder"), Member("previous", version=MEMBER_VERSION_MIN)])
