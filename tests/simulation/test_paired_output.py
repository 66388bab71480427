"""A command's output stays in step with its named state, whatever happens to the machines. See SPEC.md 7.13."""

import json
from dataclasses import dataclass
from functools import partial
from random import Random

import pytest
import trio

from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.features.state.attempt import HOLDERS_WAIT_S_MAX, AttemptKeeper
from coterie.features.state.blocks import Block
from coterie.features.state.exchange import StateClient
from coterie.features.state.named.keeper import TurnKeeper
from coterie.features.state.output_pairs import Fit, OutputPairs
from coterie.features.state.paired_output import PairedOutput
from coterie.features.state.saves import Slot, hash_json
from coterie.features.state.snapshots import Snapshot
from coterie.node.ports.network import Unreachable
from coterie.system.stop_times import JOB_STOP_S_MAX
from coterie_protocols.clock.ops import Rerun
from coterie_protocols.errors import TryLater, UserError
from simulation.faults import Crash, Pause
from simulation.job_state import UNIT_S, StateTeam, wait_until
from simulation.named_state import ADDRESS, NamedTeam, continues
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.test_job_state import MEMBERS, draw_faults
from simulation.test_named_state import choose_voters
from support.nightly import mark_nightly

pytestmark = pytest.mark.slow

ROWS = 60
SHUTDOWN = "shutdown"
VOTERS = (Member("founder", slots=0), Member("a"), Member("b"))


@dataclass
class Rows:
    """Stands for the files of the state or of the output. A row names the claim that has written it."""

    rows: tuple = ()

    def take_snapshot(self, is_mapped, database) -> Snapshot:
        return Snapshot(database.put(Block(json.dumps(self.rows).encode())).hex(), 1, len(self.rows))

    def restore(self, snapshot, database) -> None:
        self.rows = tuple(json.loads(database.get(bytes.fromhex(snapshot.root)).data))


async def pause(read):
    return read(lambda _: False)


class CommandTeam(NamedTeam):
    def __init__(self, swarm, directory, monkeypatch) -> None:
        (directory / "output").mkdir()
        self.outputs = StateTeam(swarm, directory / "output", monkeypatch, ROWS)
        super().__init__(swarm, directory, monkeypatch, ROWS)
        self.losses_between_saves = {1, 7, 30}
        self.rows = ROWS
        self.saves_at_stop = False
        self.rows_at_stop: tuple = ()
        self._output_keepers = {}

    async def _work(self, task, report, attempt):
        client = self.outputs.services[attempt.machine].client
        sign = self.swarm.machines[attempt.machine].settings.key.sign
        slot = Slot(task.first_run, task.run, task.task, hash_json("job"))
        self._output_keepers[task.claim] = AttemptKeeper(client, sign, slot, task.claim, JobTrace())
        return await super()._work(task, report, attempt)

    async def _take_turn(self, keeper, claim: str) -> None:
        state, output = Rows(), Rows()
        contents = PairedOutput(state, output, self._output_keepers[claim])
        newest = self.newest
        await contents.restore(keeper, self.messages.append)
        self.starts.append(state.rows)
        if not continues(state.rows, newest):
            self.violations.append("a writer missed an acknowledged save")
        if contents.fit is Fit.INCOMPLETE:  # the command would fail, and say why
            output.rows = state.rows
        if output.rows != state.rows:
            self.violations.append(f"the state has {len(state.rows)} rows, and the output {len(output.rows)}")
        take = partial(contents.take_snapshot, pause)
        try:
            while len(state.rows) < self.rows:
                await trio.sleep(UNIT_S)
                state.rows += (claim[-8:],)
                output.rows += (claim[-8:],)
                if len(state.rows) in self.losses_between_saves:
                    self.losses_between_saves.remove(len(state.rows))
                    await keeper.save(partial(self._take_and_fail, take))
                await self._save(contents, keeper, state.rows)
        except trio.Cancelled:
            if self.saves_at_stop:
                self.saves_at_stop = False
                with trio.move_on_after(JOB_STOP_S_MAX, shield=True):
                    state.rows += (SHUTDOWN,)
                    output.rows += (SHUTDOWN,)
                    await self._save(contents, keeper, state.rows)
                    self.rows_at_stop = state.rows
            raise
        await keeper.save_final(take, self.messages.append)

    async def _save(self, contents: PairedOutput, keeper, rows: tuple) -> None:
        try:
            await contents.save(keeper, pause)
            self._acknowledge(rows)
        except UserError as error:
            self.messages.append(error.message)

    async def _take_and_fail(self, take, database):
        await take(database)
        raise TryLater("the attempt is lost between its two saves")


def simulate(directory, monkeypatch, seed: int, faults) -> CommandTeam:
    team = CommandTeam(Swarm(SwarmSettings(seed=seed), MEMBERS, faults), directory, monkeypatch)

    async def scene(_) -> None:
        assert await team.outputs.finish(await team.submit()) == "success"

    team.swarm.run(scene)
    return team


@pytest.mark.parametrize("seed", [*range(3), *mark_nightly(range(3, 60))])
def test_each_attempt_gets_the_output_of_its_state(tmp_path, monkeypatch, seed: int) -> None:
    team = simulate(tmp_path, monkeypatch, seed, draw_faults(seed))
    assert any(team.starts)
    assert not team.violations


def test_the_newest_output_alone_would_repeat_rows(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(OutputPairs, "confirm", lambda self: self.pairs.clear())
    assert "the state has 6 rows, and the output 7" in simulate(tmp_path, monkeypatch, 0, ()).violations


@pytest.fixture
def play(tmp_path, monkeypatch):
    def run(scene, seed: int = 0) -> CommandTeam:
        team = CommandTeam(Swarm(SwarmSettings(seed=seed), VOTERS), tmp_path, monkeypatch)
        team.losses_between_saves = set()

        async def play_with_voters(_) -> None:
            await choose_voters(team, "founder", "a", "b")
            await scene(team)

        team.swarm.run(play_with_voters)
        return team

    return run


async def stop_without_quorum(team: CommandTeam, chance: Random, saves: int = 2, run_to_cancel: str = "") -> None:
    """Take the other voters away, stop the job in good order, and return when all machines are back."""
    await wait_until(lambda: team.starts and len(team.acknowledged) > saves)
    worker = team.swarm.machines[team.swarm.journal.attempts[-1].machine]
    others = [machine for machine in team.swarm.machines.values() if machine is not worker]
    for machine in others:
        machine.kill(silently=chance.random() < 0.3)
    await trio.sleep(chance.choice((0, 1, 10, 60)))  # the last outlasts PAIRS_MAX saves
    team.saves_at_stop = True
    if run_to_cancel:
        await worker.peer.node.cancel(run_to_cancel, "it was interrupted")
    else:
        worker.terminate(finish=False)
    await wait_until(lambda: team.rows_at_stop)
    team.rows = len(team.rows_at_stop) + 2
    for machine in chance.sample([worker, *others], 3):
        await trio.sleep(chance.uniform(0, 10))
        machine.allow_start()
    await wait_until(lambda: all(machine.peer for machine in team.swarm.machines.values()))


async def continue_after_stop(team: CommandTeam, seed: int, saves: int = 2) -> None:
    run = await team.submit(on="a")
    await stop_without_quorum(team, Random(seed), saves)
    await wait_until(lambda: len(team.starts) > 1)
    assert await team.outputs.finish(run) == "success"


@pytest.mark.parametrize("saves", [0, 2])
@pytest.mark.parametrize("seed", [*range(2), *mark_nightly(range(2, 30))])
def test_an_attempt_continues_from_a_stop_without_a_quorum(play, seed: int, saves: int) -> None:
    team = play(partial(continue_after_stop, seed=seed, saves=saves), seed)
    assert team.starts[1] == team.rows_at_stop
    assert not team.violations


def test_without_the_spare_the_shutdown_would_be_lost(play, monkeypatch) -> None:
    monkeypatch.setattr(TurnKeeper, "is_unchanged_since", lambda self, basis: False)
    assert SHUTDOWN not in play(partial(continue_after_stop, seed=0)).starts[1]


@pytest.mark.parametrize("seed", [*range(2), *mark_nightly(range(2, 30))])
def test_the_shutdown_outlasts_crashes_and_pauses_of_later_attempts(play, seed: int) -> None:
    async def scene(team: CommandTeam) -> None:
        chance = Random(seed)
        run = await team.submit(on="a")
        await stop_without_quorum(team, chance)
        team.rows += 10
        for name in chance.choices("aab", k=3):
            at_s = team.swarm.medium.now() + chance.uniform(5, 15)
            for_s = chance.uniform(5, 30)
            await team.swarm.suffer(chance.choice((Crash(name, at_s, for_s), Pause(name, at_s, for_s))))
        assert await team.outputs.finish(run) == "success"

    team = play(scene, seed)
    assert all(continues(rows, team.rows_at_stop) for rows in team.starts[1:])
    assert not team.violations


async def cancel_without_quorum(team: CommandTeam, saves: int) -> str:
    run = await team.submit("a", on="a")
    await stop_without_quorum(team, Random(0), saves, run_to_cancel=run)
    await team.swarm.wait_for_quiescence()
    return run


async def resume(team: CommandTeam, run: str) -> None:
    count = len(team.starts)
    await team.submit("a", on="b", rerun=Rerun(run, 2, True, first=run))
    await wait_until(lambda: len(team.starts) > count)


def test_a_rerun_on_another_machine_continues_from_a_stop_without_a_quorum(play) -> None:
    async def scene(team: CommandTeam) -> None:
        await resume(team, await cancel_without_quorum(team, 2))

    team = play(scene)
    assert team.starts[1] == team.rows_at_stop
    assert not team.violations


def test_an_attempt_waits_for_a_spare_that_it_cannot_fetch_and_then_warns(play, monkeypatch) -> None:
    async def scene(team: CommandTeam) -> None:
        connect = StateClient._connect

        def connect_until_stop(client, member, request):
            if team.rows_at_stop and request.action != "list":
                raise Unreachable("it does not answer")
            return connect(client, member, request)

        monkeypatch.setattr(StateClient, "_connect", connect_until_stop)
        run = await cancel_without_quorum(team, 2)
        resumed_at = trio.current_time()
        await resume(team, run)
        assert trio.current_time() >= resumed_at + HOLDERS_WAIT_S_MAX

    team = play(scene)
    assert any("earlier save than its last. A newer save may be on a" in message for message in team.messages)
    assert not team.violations


@pytest.mark.parametrize(("change", "saves"), [("removal", 0), ("removal", 2), ("rollback", 2), ("run", 2)])
def test_a_spare_never_undoes_the_change_of_another(play, change: str, saves: int) -> None:
    async def scene(team: CommandTeam) -> None:
        run = await cancel_without_quorum(team, saves)
        service = team.get_service()
        if change == "removal":
            await service.remove(ADDRESS)
        elif change == "rollback":  # to the very content that the spare continues
            await service.roll_back(ADDRESS, (await service.describe(ADDRESS)).versions[0].number)
        else:
            await team.outputs.finish(await team.submit())
        await resume(team, run)

    assert SHUTDOWN not in play(scene).starts[-1]
