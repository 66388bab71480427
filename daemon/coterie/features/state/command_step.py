"""The step `coterie/state` in a job of `coterie exec`, which also restores and saves the command's output."""

from dataclasses import dataclass, replace
from pathlib import PurePosixPath
from typing import Annotated, Final

import trio
from pydantic import Field, TypeAdapter, ValidationError

from coterie.actions.runner.built_in.action import ActionCall, ActionFailed
from coterie.actions.runner.jobs.contexts import JobAttempt
from coterie.actions.runner.jobs.feature_actions import RunningJob
from coterie.features.state.action import StateStep, create_directory, restore_contents
from coterie.features.state.attempt import AttemptKeeper
from coterie.features.state.command_files import CommandFiles
from coterie.features.state.contents import SingleTree
from coterie.features.state.keeper import Keeper
from coterie.features.state.named.register import Register
from coterie.features.state.output_pairs import Fit
from coterie.features.state.paired_output import PairedOutput
from coterie.features.state.snapshots import StateDirectory
from coterie.formats.command_outputs import CLEAN_EXIT_OUTPUT
from coterie.formats.saved_output import DIRECTORY, OUTPUTS_INPUT, Marker
from coterie.system.disk import translate_disk_errors
from coterie_protocols.names import COMMAND_LABEL, RUN_CHARS_SHOWN, RunId
from coterie_protocols.scheduling.runs.run_numbers import get_first_run

OUTPUTS_MAX: Final = 100
_OUTPUTS: Final = TypeAdapter[list[str]](Annotated[list[str], Field(max_length=OUTPUTS_MAX)])


@dataclass(frozen=True, slots=True)
class CommandStep:
    """`keeper` has the job's unnamed state. The methods raise ActionFailed, or UserError for another machine to try."""

    call: ActionCall
    job: RunningJob
    keeper: AttemptKeeper

    async def run_unnamed(self) -> None:
        """One save has both the output and the state."""
        step = StateStep(self.call, self.job, self.keeper)
        files = self._create_files(step.directory)
        contents = SingleTree(files)
        await restore_contents(self.call, self.keeper, contents)
        with translate_disk_errors(self.call.workspace.temp):
            files.open_pipe()
        await step.start_saving(contents, files.is_stopping)

    async def run_named(self, named_keeper: Keeper, register: Register, name: str) -> None:
        step = StateStep(self.call, self.job, named_keeper)
        files = self._create_files()
        contents = PairedOutput(step.directory, files, self.keeper, trio.from_thread.check_cancelled)
        await restore_contents(self.call, named_keeper, contents)
        previous = _find_previous_command(register, self.job.attempt, name)
        if previous is not None and previous.is_cancelled:
            run = previous.run[:RUN_CHARS_SHOWN]
            self.call.warn(
                f"The state continues the cancelled run {run}, but that run's output is not part of this one. "
                f"To get it, run: coterie output {run}"
            )
        with translate_disk_errors(self.call.workspace.temp):
            files.open_pipe()
            if contents.fit is Fit.INCOMPLETE:
                files.mark(Marker.INCOMPLETE)
            if contents.fit is Fit.UNKNOWN:
                files.mark(Marker.MISMATCHED)
            if previous is not None and not previous.has_clean_exit:
                files.mark(Marker.RUNNING)
        await step.start_saving(contents, files.is_stopping)

    def _create_files(self, state: StateDirectory | None = None) -> CommandFiles:
        workspace = self.call.workspace
        stdout = create_directory(self.call, self.job, workspace.temp / DIRECTORY)
        outputs = [create_directory(self.call, self.job, workspace.source / path) for path in self._read_outputs()]
        files = CommandFiles(replace(stdout, may_be_mapped=False), outputs, state)
        self.job.cleanup.callback(files.close)
        return files

    def _read_outputs(self) -> list[PurePosixPath]:
        refusal = ActionFailed(f"a command with state can have up to {OUTPUTS_MAX} outputs, all below the workspace")
        try:
            paths = list(map(PurePosixPath, _OUTPUTS.validate_json(self.call.inputs[OUTPUTS_INPUT])))
        except ValidationError:
            raise refusal from None
        for path in paths:
            if path.is_absolute() or not path.parts or ".." in path.parts or "\0" in str(path):
                raise refusal
        return paths


@dataclass(frozen=True, slots=True)
class _PreviousCommand:
    run: RunId
    is_cancelled: bool
    has_clean_exit: bool


def _find_previous_command(register: Register, attempt: JobAttempt, name: str) -> _PreviousCommand | None:
    """Return the command that has saved a named state last, unless it is this run or one that this run repeats.

    The saved output and its markers never pass to another run, so only the clock says how that command has ended.
    """
    runs = register.node.runs
    own = runs.get(attempt.run)
    if own is None:
        return None
    version = register.read(runs.get_state_access(own, name).address).record.current
    writer = runs.get(RunId(version.run)) if version else None
    if writer is None or get_first_run(writer) == get_first_run(own):
        return None
    spec = writer.specs.get(attempt.claimed_task)
    if spec is None or COMMAND_LABEL not in spec.labels:  # workflows and older commands report nothing
        return None
    result = runs.get_result(writer, spec.id)
    has_clean_exit = result is not None and CLEAN_EXIT_OUTPUT in result.op.outputs
    return _PreviousCommand(writer.id, runs.get_status(writer) == "cancelled", has_clean_exit)
