"""Runs a user's commands where a step would run, with the step's working directory and environment."""

import re
import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from coterie.actions.runner.actions.action_step import evaluate_inputs
from coterie.actions.runner.actions.program_action import build_input_variables
from coterie.actions.runner.files.exchange import UnexpectedFile
from coterie.actions.runner.output.step_records import StepOutput
from coterie.actions.runner.steps.script_step import resolve_working_directory
from coterie.actions.runner.steps.step_context import StepContext
from coterie.actions.runner.steps.step_process import open_files, process_files, to_shell_exit_code
from coterie.actions.runner.steps.step_use import JobStepFailed, StepEffects
from coterie.formats.debug_protocol import CHOICES, Exited
from coterie.sandbox.isolation.job_processes import (
    CannotStart,
    JobCommand,
    LimitExceeded,
    StandardStreams,
    SupervisorLost,
)
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.expressions import ExpressionError

_ENTER_SCRIPT: Final = 'cd "$1" || cd "$GITHUB_WORKSPACE"; shift; exec "$@"'
"""Falls back to the workspace, because a missing working directory may be the reason why the step failed."""
_SHELL_SCRIPT: Final = 'command -v bash >/dev/null && exec bash --rcfile "$0" -i; ENV="$0" exec /bin/sh -i'
_STARTUP_FILE: Final = """\
unset ENV HISTFILE
PS1={prompt}'${{PWD##*/}}$ '
[ -n "$BASH_VERSION" ] && [ -r "$BASH_ENV" ] && . "$BASH_ENV"
_coterie_choose() {{ printf %s "$1" >{choice_file} && exec /bin/sh -c :; }}
retry() {{ _coterie_choose retry; }}
resume() {{ _coterie_choose retry; }}
skip() {{ _coterie_choose skip; }}
fail() {{ _coterie_choose fail; }}
"""
"""The shell's startup file. It leaves with `exec`, because `exit` does nothing while there are stopped jobs."""
_CHOICE_BYTES_MAX: Final = 16
_TERMINAL_NAME: Final = re.compile(r"[\w.+-]{1,64}", re.ASCII)


class StepEnvironment:
    """The environment of a paused step, with new environment files. Raise JobStepFailed if those cannot be created."""

    def __init__(self, step: StepContext) -> None:
        self._step = step
        self._files = open_files(step)
        self._variables = step.build_variables()
        self._directory = step.job.config.workspace.job_source
        with suppress(ExpressionError):  # the step failed for the same reason, and has reported it
            if step.use.action is not None:
                self._variables |= build_input_variables(evaluate_inputs(step, step.use.action.definition))
            elif step.use.step.run is not None:
                self._directory = resolve_working_directory(step, step.render(step.use.step.working_directory))

    async def run(self, argv: Sequence[str], streams: StandardStreams, env: Mapping[str, str] | None = None) -> int:
        """Run a command and return its exit code. Raise UserError if it cannot run."""
        command = JobCommand(
            ("/bin/sh", "-c", _ENTER_SCRIPT, "coterie", str(self._directory), *argv),
            {**self._variables, **(env or {})},
            Path("/"),
        )
        try:
            return to_shell_exit_code(await self._step.job.run(command, streams))
        except (CannotStart, JobStepFailed, LimitExceeded, SupervisorLost) as error:
            raise UserError(f"cannot run a command in the job: {error}") from None
        finally:
            streams.close()

    async def run_shell(self, term: str, streams: StandardStreams) -> Exited:
        """Run an interactive shell: bash if the step's PATH has it, otherwise sh. Raise UserError if it cannot run."""
        job = self._step.job
        startup_file, choice_file = (f"{kind}_{job.allocate_number()}" for kind in ("shell", "choice"))
        label = "".join(char for char in job.config.task.task if char.isalnum() or char in " (),./_-")
        text = _STARTUP_FILE.format(
            prompt=shlex.quote(f"[{label}] "), choice_file=shlex.quote(job.exchange.get_path(choice_file))
        )
        try:
            job.exchange.create(startup_file, text.encode())
            job.exchange.create(choice_file)
            argv = ("/bin/sh", "-c", _SHELL_SCRIPT, job.exchange.get_path(startup_file))
            code = await self.run(argv, streams, {"TERM": term if _TERMINAL_NAME.fullmatch(term) else "dumb"})
            choice = job.exchange.read(choice_file, _CHOICE_BYTES_MAX).decode("ascii", "replace")
        except (UnexpectedFile, OSError) as error:
            raise UserError(f"cannot start a shell in the job: {error}") from None
        finally:
            job.exchange.remove(startup_file)
            job.exchange.remove(choice_file)
        return Exited(code, choice if choice in CHOICES else "")

    async def collect_effects(self) -> StepEffects:
        """Return what the user's commands wrote to GITHUB_ENV and the other environment files, and remove the files."""
        effects, output = StepEffects(), StepOutput(self._step.job.write)
        await process_files(self._files, effects, output, self._step.job.subjects)
        self._files.remove()
        return effects
