"""A command's output stays in step with its named state, whatever happens to the machines. See SPEC.md 7.13."""

import json
from dataclasses import dataclass
from functools import partial

import pytest
import trio

from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.features.state import paired_output
from coterie.features.state.attempt import AttemptKeeper
from coterie.features.state.blocks import Block
from coterie.features.state.paired_output import PairedOutput
from coterie.features.state.saves import Slot, hash_json
from coterie.features.state.snapshots import Snapshot
from coterie_protocols.errors import TryLater, UserError
from simulation.job_state import UNIT_S, StateTeam
from simulation.named_state import NamedTeam
from simulation.swarm import Swarm, SwarmSettings
from simulation.test_job_state import MEMBERS, draw_faults
from support.nightly import mark_nightly

pytestmark = pytest.mark.slow

ROWS = 60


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
        await contents.restore(keeper, self.messages.append)
        self.starts.append(state.rows)
        if contents.is_incomplete:  # the command would fail, and say why
            output.rows = state.rows
        if output.rows != state.rows:
            self.violations.append(f"the state has {len(state.rows)} rows, and the output {len(output.rows)}")
        take = partial(contents.take_snapshot, pause)
        while len(state.rows) < ROWS:
            await trio.sleep(UNIT_S)
            state.rows += (claim[-8:],)
            output.rows += (claim[-8:],)
            if len(state.rows) in self.losses_between_saves:
                self.losses_between_saves.remove(len(state.rows))
                await keeper.save(partial(self._take_and_fail, take))
            try:
                await keeper.save(take)
                contents.confirm()
            except UserError as error:
                self.messages.append(error.message)
        await keeper.save_final(take, self.messages.append)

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
    monkeypatch.setattr(paired_output.PairedOutput, "confirm", lambda self: self._pairs.clear())
    assert "the state has 6 rows, and the output 7" in simulate(tmp_path, monkeypatch, 0, ()).violations
