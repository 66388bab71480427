"""The step `coterie/state` in a job of `coterie exec`, which also restores and saves the command's output."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import PurePosixPath
from typing import Annotated, Final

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
from coterie.features.state.paired_output import PairedOutput
from coterie.features.state.snapshots import StateDirectory
from coterie.formats.saved_output import CLEAN_EXIT_OUTPUT, DIRECTORY, OUTPUTS_INPUT, Marker
from coterie.system.disk import translate_disk_errors
from coterie_protocols.names import COMMAND_LABEL, RunId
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

    async def run_named(self, named_keeper: Keeper, was_left_unclean: Callable[[], bool]) -> None:
        step = StateStep(self.call, self.job, named_keeper)
        files = self._create_files()
        contents = PairedOutput(step.directory, files, self.keeper)
        await restore_contents(self.call, named_keeper, contents)
        with translate_disk_errors(self.call.workspace.temp):
            files.open_pipe()
            if contents.is_incomplete:
                files.mark(Marker.INCOMPLETE)
            if was_left_unclean():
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


def was_left_unclean(register: Register, attempt: JobAttempt, name: str) -> bool:
    """Return whether another command has saved a named state last, and has not reported a clean exit.

    Within a run and its reruns, the markers in the saved output say that. They never pass to another run.
    """
    runs = register.node.runs
    own = runs.get(attempt.run)
    if own is None:
        return False
    version = register.read(runs.get_state_access(own, name).address).record.current
    writer = runs.get(RunId(version.run)) if version else None
    if writer is None or get_first_run(writer) == get_first_run(own):
        return False
    spec = writer.specs.get(attempt.claimed_task)
    if spec is None or COMMAND_LABEL not in spec.labels:  # workflows and older commands report nothing
        return False
    result = runs.get_result(writer, spec.id)
    return result is None or CLEAN_EXIT_OUTPUT not in result.op.outputs
