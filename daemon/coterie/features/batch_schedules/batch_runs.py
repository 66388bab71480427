"""Takes the place of each job of a run that has batches, because this release cannot run those."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from coterie.features.batch_schedules.schedules import COMMAND_DIRECTORY, can_run, explain_registration, select_older
from coterie.node.interface import Node
from coterie.node.ports.tasks import ArtifactStore, LogWriter
from coterie_protocols.clock.ops import TriggerKey
from coterie_protocols.effects import StartTask, StartWorkflow
from coterie_protocols.names import RUN_CHARS_SHOWN, PeerId
from coterie_protocols.policy import DeniedByPolicy
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.stored_kinds import has_batches
from coterie_protocols.scheduling.triggers.workflow_starter import SCHEDULE
from coterie_protocols.stimuli import TaskResult

_PROBLEM: Final = "this run has batches, which only releases before 0.8.0 can run"
_REPLACED: Final = f"{_PROBLEM}; a converted run takes its place"
_REPLACEMENT_PREFIX: Final = f"{SCHEDULE}/converted "
"""Keeps the form of a scheduled time, so that the run counts as started by the member that registered it."""


@dataclass(frozen=True, slots=True)
class BatchRuns:
    """`launch` starts the run of a trigger key, unless that has one."""

    node: Node
    launch: Callable[[StartWorkflow], Awaitable[None]]

    def find_task(self, task: StartTask) -> Callable[[LogWriter, ArtifactStore], Awaitable[TaskResult]] | None:
        run = self.node.runs.get(task.run)
        if run is None or run.submission is None or not has_batches(run.submission.op):
            return None
        return partial(self._refuse, run, task.task)

    async def _refuse(self, run: Run, task: str, log: LogWriter, store: ArtifactStore) -> TaskResult:
        """Raise DeniedByPolicy to leave the job to a member of 0.7.0, and fail it if none is online."""
        if can_run(self.node, self._list_older_workers(), run.specs[task].labels):
            raise DeniedByPolicy(_PROBLEM)
        reason = _REPLACED if self._can_replace(run) else f"{_PROBLEM}; {self._advise(run)}"
        log.handle_line(f"##[error]{reason}")
        return TaskResult("failure", reason=reason)

    def _list_older_workers(self) -> list[PeerId]:
        members = self.node.members
        return select_older(self.node, filter(members.is_online, members.find_with_role("work")))

    def _can_replace(self, run: Run) -> bool:
        """Nothing may run twice, so no job may have succeeded, and no member of 0.7.0 may be able to take one."""
        origin = run.origin
        if origin is None or origin.trigger_key is None or origin.event != SCHEDULE or origin.rerun:
            return False
        if origin.trigger_key.key.startswith(_REPLACEMENT_PREFIX):  # a replacement is not replaced in turn
            return False
        older = self._list_older_workers()
        if self._has_success(run) or any(can_run(self.node, older, spec.labels) for spec in run.specs.values()):
            return False
        return origin.trigger_key.workflow in self.node.coterie.registrations

    def _has_success(self, run: Run) -> bool:
        return any(self.node.runs.get_task(run, task).status == "success" for task in run.specs)

    async def replace_refused_runs(self) -> None:
        """Run until cancelled. The first pass finds the runs that became final while this machine was down."""
        with self.node.changes.watch() as changes:
            for run in self.node.runs.all:
                await self._replace(run)
            while True:
                run_id = await anext(changes)
                changed = self.node.runs.get(run_id) if run_id else None
                if changed is not None:
                    await self._replace(changed)

    async def _replace(self, run: Run) -> None:
        """Start a converted run for a scheduled time that would otherwise be lost.

        Until the refused run is final, a converted one for the same time can arrive, and take its place by itself.
        """
        node = self.node
        origin = run.origin
        if origin is None or origin.trigger_key is None or origin.event != SCHEDULE or origin.rerun:
            return
        if run.invalidation or origin.submitted_ms < node.log.horizon_ms:  # its replacement may have been pruned
            return
        if node.runs.get_status(run) != "failure" or node.finality.get_state(run) != "final":
            return
        name = origin.trigger_key.workflow
        registration = node.coterie.registrations.get(name)
        if registration is not None and self._find_refuser(run) == node.me and not self._has_success(run):
            cron, _, time_ms = origin.trigger_key.key.removeprefix(f"{SCHEDULE}/").rpartition("/")
            new_key = TriggerKey(name, f"{_REPLACEMENT_PREFIX}{cron}/{time_ms}")
            await self.launch(StartWorkflow(registration.op, registration.header.author, new_key, SCHEDULE, cron))

    def _find_refuser(self, run: Run) -> PeerId | None:
        """Return the first member that has promised a replacement."""
        runs = self.node.runs
        refused = (task for task in run.specs if runs.get_task(run, task).reason == _REPLACED)
        return next((done.header.author for task in refused if (done := runs.get_result(run, task))), None)

    def _advise(self, run: Run) -> str:
        origin = self.node.runs.get_original(run).origin
        assert origin is not None, "a known run has a submission"
        file = origin.file[1]
        if origin.trigger_key is not None:
            name = origin.trigger_key.workflow
            return f"run `coterie trigger -w {name}` on an upgraded machine; {explain_registration(name, file)}"
        if file.startswith(COMMAND_DIRECTORY):
            listing = f"coterie output {run.id[:RUN_CHARS_SHOWN]} --failed rest.txt"
            return f"list its remaining items with `{listing}`, and repeat the command with `--each rest.txt`"
        return "submit the workflow again; `Run.items` has the results of the items that have finished"
