"""Each due time of a schedule in batches succeeds once, whichever release starts it, and its registration stays."""

import json
from collections import Counter
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from typing import NamedTuple
from unittest.mock import patch

import pytest

from coterie.cluster.triggers.launcher import read_registration
from coterie.features.batch_schedules.batch_runs import BatchRuns
from coterie.features.batch_schedules.schedules import BatchSchedules
from coterie_protocols.clock.ops import Register, TaskSpec, Unregister
from coterie_protocols.names import DISPATCH_SUFFIX, FORMATS_LABEL, STATE_LABEL
from coterie_protocols.scheduling.claims.candidates import Candidates
from coterie_protocols.scheduling.state import State
from coterie_protocols.sync.messages import FORMATS_VERSION
from coterie_protocols.workflow.blobs.registration import encode_registration
from simulation.end import check_final_state
from simulation.faults import MessageLoss, Partition, Pause, Restart
from simulation.launcher import build_launcher, prepare_one_job
from simulation.machine import WALL_MS_AT_START
from simulation.runner import Attempt, FakeRunner, Work
from simulation.swarm import Member, Swarm, SwarmSettings
from support.nightly import mark_nightly
from support.stored_schedules import read_registered

pytestmark = pytest.mark.slow

NEW = ("founder", "m1")
FIRST_S = (120_000 - WALL_MS_AT_START % 120_000) / 1000
TIMES_S = [FIRST_S + 120 * number for number in range(8)]
END_S = TIMES_S[-1] + 60
BATCHES = (
    TaskSpec("shout--items", "shout--items", (), (STATE_LABEL,)),
    TaskSpec("shout--batch", "shout--batch", ("shout--items",), (STATE_LABEL,)),
    TaskSpec("shout", "shout", ("shout--batch",), (STATE_LABEL,)),
)
CONVERTED = (TaskSpec("converted", "converted", (), (FORMATS_LABEL,)),)


class Outcome(NamedTuple):
    state: State
    attempts: list[Attempt]


def prepare(blobs, start, replica):
    jobs = json.loads(read_registration(blobs, start.register.workflow).text)["jobs"]
    return replace(prepare_one_job(start, replica), tasks=CONVERTED if "shout" + DISPATCH_SUFFIX in jobs else BATCHES)


def simulate(seed: int, old_slots: int, faults=(), workflow=None, unregisters_at_s: float = END_S) -> Outcome:
    """The founder registers the schedule. Only the planning and the steps of its runs are fakes."""
    members = [*map(Member, NEW), Member("old", slots=old_slots, version=FORMATS_VERSION - 1)]
    swarm = Swarm(SwarmSettings(seed=seed, work=Work(median_s=2.0, sigma=0.5)), members, faults)
    batch_runs, outcomes = {}, []

    def build(name, peer, fetcher):
        blobs = swarm.machines[name].files
        launcher = build_launcher(peer, fetcher, partial(prepare, blobs))
        if name in NEW:
            launcher = replace(launcher, convert=BatchSchedules(peer.node, blobs, fetcher, Path()).convert)
            batch_runs[name] = BatchRuns(peer.node, launcher.launch)
        return launcher

    async def run(runner, task, log, report, store, run_steps=FakeRunner.run):
        refuse = batch_runs[runner._machine].find_task(task) if runner._machine in NEW else None
        return await (refuse(log, store) if refuse else run_steps(runner, task, log, report, store))

    def matches(candidates, peer, labels, matches_now=Candidates.matches):
        """The core of 0.7.0 does not know the label."""
        is_unknown = FORMATS_LABEL in labels and peer == swarm.machines["old"].peer_id
        return not is_unknown and matches_now(candidates, peer, labels)

    async def scene(swarm: Swarm) -> None:
        await swarm.until(5)
        blob = swarm.blob("founder", encode_registration(workflow or read_registered("words.yml")))
        swarm.machines["founder"].register(Register("words", blob, None, ("schedule",), (("*/2 * * * *", ""),), "all"))
        await swarm.until(unregisters_at_s)
        swarm.machines["founder"].register(Unregister("words"))
        await swarm.until(END_S)
        await swarm.wait_for_quiescence()
        check_final_state(swarm)
        assert not any(machine.replica.state.registrations for machine in swarm.machines.values())
        outcomes.append(Outcome(swarm.machines["founder"].replica.state, swarm.journal.attempts))

    for name, machine in swarm.machines.items():
        machine.build_launcher = partial(build, name)
        if name in NEW:
            machine.companions.append(lambda _, name=name: batch_runs[name].replace_refused_runs())
    with patch.object(FakeRunner, "run", run), patch.object(Candidates, "matches", matches):
        swarm.run(scene)
    return outcomes[0]


def list_runs(outcome: Outcome):
    return [run for run in outcome.state.runs if not run.invalidation]


def count_successes(outcome: Outcome) -> Counter[float]:
    authority = outcome.state.authority
    keys = (run.origin.trigger_key.key for run in list_runs(outcome) if run.get_status(authority) == "success")
    return Counter((int(key.rpartition("/")[2]) - WALL_MS_AT_START) / 1000 for key in keys)


@pytest.mark.parametrize("old_slots", [0, 2])
@pytest.mark.parametrize("seed", [0, 1, 10, *mark_nightly([*range(2, 10), *range(11, 20)])])
def test_each_due_time_succeeds_once(seed: int, old_slots: int) -> None:
    rng = Random(seed)
    faults = [MessageLoss(0.2, 10, END_S)]
    faults += [rng.choice((Pause, Restart))(name, rng.choice(TIMES_S[:-1]) + rng.uniform(-2, 2), 20) for name in NEW]
    faults += [Pause(name, TIMES_S[-1] - 1, 15) for name in NEW]  # so that the earlier member starts a run
    outcome = simulate(seed, old_slots, faults)
    assert count_successes(outcome) == Counter(TIMES_S)
    assert any("shout" in run.specs for run in list_runs(outcome)), "the earlier member has started none"
    for attempt in outcome.attempts:
        assert (attempt.machine in NEW) == (attempt.task == "converted")


def test_a_time_is_lost_without_the_replacement() -> None:
    async def never(self, run) -> None:
        pass

    with patch.object(BatchRuns, "_replace", never):
        assert set(count_successes(simulate(0, 0))) < set(TIMES_S)


def test_a_member_that_converts_with_old_state_does_not_undo_an_unregistration() -> None:
    partition = Partition(frozenset({"m1"}), frozenset({"founder", "old"}), TIMES_S[1] + 30, TIMES_S[3] + 30, 1.0)
    outcome = simulate(0, 2, [partition], unregisters_at_s=TIMES_S[1] + 60)
    assert max(count_successes(outcome)) == TIMES_S[3]


def test_a_schedule_that_cannot_be_converted_fails_with_the_call_to_repeat() -> None:
    stored = read_registered("words.yml")
    outcome = simulate(0, 0, workflow=replace(stored, text=stored.text.replace("END_OF_WORKFLOW", "END")))
    authority = outcome.state.authority
    reasons = [run.get_view("shout--items", authority).reason for run in list_runs(outcome)]
    assert len(reasons) == 2 * len(TIMES_S)
    assert sum("Client().register('words', ...)" in reason for reason in reasons) == len(TIMES_S)
