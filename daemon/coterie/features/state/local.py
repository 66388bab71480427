"""The state of a job of `coterie run`. Without a name, it stays in the run's directory, for `--resume`."""

import json
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass, replace
from pathlib import Path

import trio

from coterie.actions.runner.built_in.action import ActionCall, ActionFailed
from coterie.actions.runner.jobs.feature_actions import RunningJob
from coterie.features.state.action import identify_job, read_name, run_state_step
from coterie.features.state.database import DamagedState, StateDatabase
from coterie.features.state.keeper import NEW_STATE, UNCHANGED, Outcome, TakeSnapshot, Unpack
from coterie.features.state.snapshots import Snapshot
from coterie.system.local_state import get_local_state_dir, lock_local_state


async def run_locally(run_dir: Path, call: ActionCall, job: RunningJob) -> None:
    if name := read_name(call):
        directory = get_local_state_dir() / name
        await job.cleanup.enter_async_context(lock_local_state(directory, call.write))
        call.write(f"Local runs keep their own state {name}, in {directory}.")
        await run_state_step(call, job, LocalNamedKeeper(StateDatabase(directory / "saves.db"), job.attempt.attempt))
        return
    database = StateDatabase(run_dir / "state" / f"{identify_job(job.attempt)}.db")

    def free_after_success() -> None:
        if job.has_succeeded:
            database.delete()

    job.cleanup.callback(free_after_success)
    await run_state_step(call, job, LocalKeeper(database, job.attempt.attempt))


@dataclass(slots=True)
class LocalKeeper:
    """Implements `Keeper`."""

    _database: StateDatabase
    _attempt: int
    _number: int = 0
    _current: Snapshot | None = None

    @asynccontextmanager
    async def _open(self) -> AsyncGenerator[StateDatabase]:
        try:
            yield self._database
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(self._database.close)

    async def restore(self, unpack: Unpack, write: Callable[[str], None]) -> Outcome:
        try:
            async with self._open() as database:
                records = await trio.to_thread.run_sync(database.list_records)
                if not records:
                    return NEW_STATE
                record = json.loads(records[0])
                snapshot = Snapshot(**record["snapshot"])
                await unpack(snapshot, database)
        except DamagedState as error:
            return Outcome("The job starts without saved state.", error.message, is_new=False)
        self._current = snapshot
        return Outcome(f"State restored: save {record['number']} of attempt {record['attempt']} ({snapshot}).")

    async def save(self, take: TakeSnapshot) -> Outcome:
        async with self._open() as database:
            snapshot = await take(database)
            if snapshot == self._current:
                return UNCHANGED
            self._number += 1
            record = json.dumps({"attempt": self._attempt, "number": self._number, "snapshot": asdict(snapshot)})
            await trio.to_thread.run_sync(database.replace_save, "", bytes.fromhex(snapshot.root), record.encode())
            self._current = snapshot
        return Outcome(f"State saved: save {self._number} ({snapshot}).")


class LocalNamedKeeper(LocalKeeper):
    """Implements `NamedKeeper`. Its caller holds the state's lock."""

    async def restore(self, unpack: Unpack, write: Callable[[str], None]) -> Outcome:
        outcome = await super().restore(unpack, write)
        if outcome.warning:
            raise ActionFailed(f"{outcome.warning}; the next run starts without it")
        return outcome if outcome.is_new else replace(outcome, message="The state is new.")

    async def save_final(self, take: TakeSnapshot, write: Callable[[str], None]) -> Outcome:
        return await self.save(take)

    async def end_turn(self) -> None:
        """Do nothing, because the turn ends with the lock."""
