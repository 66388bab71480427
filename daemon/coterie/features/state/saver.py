"""Saves a running job's state: on request, periodically, and when the job ends without success."""

import json
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar

import trio

from coterie.actions.runner.built_in.action import ActionFailed
from coterie.actions.runner.jobs.feature_actions import LastLook, RunningJob
from coterie.features.state.contents import Contents, IsMapped
from coterie.features.state.keeper import Keeper, NamedKeeper, Outcome, TurnLost
from coterie.sandbox.isolation.job_processes import JobProcesses, SupervisorLost
from coterie.system.rate_limiter import RateLimiter
from coterie_protocols.errors import TryLater, UserError

REQUESTS_PER_MINUTE_MAX: Final = 60
LAST_SAVE_S_MAX: Final = 14.0
"""How long saving may delay the end of a task that is stopped. See `orderly_stop.py` for jobs that save twice."""
CONTAINERS_PROBLEM: Final = "`every` cannot stop the processes of containers"
CONTAINERS_HINT: Final = "remove `every`, and run `coterie state save` whenever the files are consistent"

T = TypeVar("T")


class Saver:
    """While the job's command `is_stopping`, only its own requests are saved."""

    def __init__(
        self,
        keeper: Keeper,
        contents: Contents,
        processes: JobProcesses,
        job: RunningJob,
        is_stopping: Callable[[], bool],
    ) -> None:
        self._keeper = keeper
        self._contents = contents
        self._is_stopping = is_stopping
        self._processes = processes
        self._job = job
        self._lock = trio.Lock()
        self._requests = RateLimiter(REQUESTS_PER_MINUTE_MAX / 60, REQUESTS_PER_MINUTE_MAX)
        self._pause_s = 0.0

    async def serve(self, listener: trio.SocketListener) -> None:
        """Save once for each connection, and answer with a JSON object. See `request.py`."""
        while True:
            async with await listener.accept() as stream:
                answer = await self._answer_request()
                with suppress(trio.BrokenResourceError):  # the job has killed the command
                    await stream.send_all(json.dumps(answer).encode())

    async def _answer_request(self) -> dict[str, object]:
        try:
            if not self._requests.allow("", trio.current_time()):
                raise TryLater(f"a job can save {REQUESTS_PER_MINUTE_MAX} times a minute", "save less often")
            async with self._lock:
                return {"message": self._describe(await self._save())}
        except UserError as error:
            return {"error": error.message, "hint": error.hint, "is_temporary": isinstance(error, TryLater)}

    async def save_until(self, end: trio.Event, interval_s: float) -> None:
        while True:
            with trio.move_on_after(interval_s):
                await end.wait()
                return
            await self.save_unasked()

    async def save_periodically(self, interval_s: float, look: LastLook) -> None:
        try:
            await self.save_until(look.is_due, interval_s)
            await self.save_unasked(look.release)
        except trio.Cancelled:
            if not (self._job.has_finished_steps or look.is_released.is_set()):
                with trio.move_on_after(LAST_SAVE_S_MAX, shield=True), self._processes.kill_switch.allow_grace():
                    await self.save_unasked(look.release)
            raise
        finally:
            look.finish()

    async def save_final(self, keeper: NamedKeeper) -> None:
        """Raise ActionFailed if the save is refused, or TurnLost."""
        if self._job.last_look is not None:
            self._job.last_look.release()  # a cancellation must be able to end the wait for a quorum
        try:
            async with self._lock:
                outcome = await keeper.save_final(partial(self._contents.take_snapshot, self._pause), self._job.write)
        except TurnLost:
            raise
        except UserError as error:
            raise ActionFailed(f"the state was not saved: {error.describe()}") from None
        self._job.write(outcome.message)

    async def save_unasked(self, on_snapshot: Callable[[], None] = lambda: None) -> None:
        try:
            if self._job.has_containers():  # a local action has started one
                raise UserError(CONTAINERS_PROBLEM, CONTAINERS_HINT)
            async with self._lock:
                if self._is_stopping():
                    return
                outcome = await self._save(on_snapshot)
        except UserError as error:
            self._job.write(f"##[warning]The state was not saved: {error.describe()}.")
            return
        if outcome.is_new:
            self._job.write(self._describe(outcome))

    async def _save(self, on_snapshot: Callable[[], None] = lambda: None) -> Outcome:
        """The caller holds the lock."""

        async def pause(read: Callable[[IsMapped], T]) -> T:
            result = await self._pause(read)
            on_snapshot()
            return result

        return await self._contents.save(self._keeper, pause)

    def _describe(self, outcome: Outcome) -> str:
        if self._job.has_containers():
            return outcome.message
        return f"{outcome.message} The job paused for {self._pause_s:.2f} s."

    async def _pause(self, read: Callable[[IsMapped], T]) -> T:
        started_at = trio.current_time()
        try:
            if self._job.has_containers():
                return await trio.to_thread.run_sync(read, lambda _: False)
            async with self._processes.suspend() as suspended:
                return await trio.to_thread.run_sync(read, suspended.may_have_mapped)
        except SupervisorLost as error:
            raise UserError(str(error)) from None
        except OSError as error:
            hint = "the state must remain a directory whose files the job's user can read"
            raise UserError(f"cannot read {error.filename!r}: {error.strerror}", hint) from None
        finally:
            self._pause_s = trio.current_time() - started_at
