"""Stops a job as it would be stopped without Coterie, and keeps what its program writes on the way out.

The first save precedes the signal, and stands if the program has to be killed. The second follows the program's exit.
Nothing is saved in between unless the program asks, because it may be rewriting its files in place.
"""

import trio

from coterie.actions.runner.jobs.feature_actions import LastLook, RunningJob
from coterie.features.state.saver import Saver
from coterie.sandbox.isolation.job_processes import JobProcesses
from coterie.system.stop_times import JOB_STOP_S_MAX, STATE_GRACE_S, STOP_SAVE_S_MAX


class OrderlyStop:
    def __init__(self, saver: Saver, processes: JobProcesses, job: RunningJob, look: LastLook) -> None:
        self._saver = saver
        self._processes = processes
        self._job = job
        self._look = look
        self._all_saves = trio.CancelScope(shield=True)
        self._saves_before_signal = trio.CancelScope()
        processes.orderly_grace_s = STATE_GRACE_S

    async def run(self, listener: trio.SocketListener, interval_s: float) -> None:
        """Save periodically and on request until the job ends.

        A stop of the task cancels this method, perhaps during a save or a grace period. That must interrupt neither, so
        the work is shielded, and the cancellation only gives it deadlines.
        """
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._work, listener, interval_s)
            try:
                await trio.sleep_forever()
            finally:
                if self._job.has_finished_steps:
                    self._all_saves.cancel()
                else:
                    self._saves_before_signal.deadline = trio.current_time() + STOP_SAVE_S_MAX
                    self._all_saves.deadline = trio.current_time() + JOB_STOP_S_MAX
                    self._look.is_due.set()

    async def _work(self, listener: trio.SocketListener, interval_s: float) -> None:
        try:
            with self._all_saves, self._processes.kill_switch.allow_grace():
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._saver.serve, listener)
                    await self._save_around_signal(interval_s)
                    self._look.finish()
                    self._all_saves.shield = False  # only the requests of cleanup steps remain
        finally:
            self._look.finish()

    async def _save_around_signal(self, interval_s: float) -> None:
        with self._saves_before_signal:
            await self._saver.save_until(self._look.is_due, interval_s)
            await self._saver.save_unasked(self._look.release)
        self._look.release()
        await self._look.is_between_steps.wait()
        if await self._processes.wait_for_stops():
            await self._saver.save_unasked()
        else:
            self._job.write(
                f"##[warning]The command did not exit within {STATE_GRACE_S:g} s of SIGTERM, and was killed. "
                "The last save stands."
            )
