"""The state of a job of `coterie run`. It stays in the run's directory, for `coterie run --resume`."""

import json
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass
from pathlib import Path

import trio

from coterie.actions.runner.built_in.action import ActionCall
from coterie.actions.runner.jobs.feature_actions import RunningJob
from coterie.features.state.action import identify_job, run_state_step
from coterie.features.state.database import DamagedState, StateDatabase
from coterie.features.state.keeper import NEW_STATE, UNCHANGED, Outcome, TakeSnapshot, Unpack
from coterie.features.state.snapshots import Snapshot


async def run_locally(run_dir: Path, call: ActionCall, job: RunningJob) -> None:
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
