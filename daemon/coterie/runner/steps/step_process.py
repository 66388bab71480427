"""Runs the process of a step, and takes what it says by commands and through files.

Source: actions/runner, src/Runner.Worker/FileCommandManager.cs.
"""

import signal
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final

import trio

from coterie.runner.files.exchange import UnexpectedFile
from coterie.runner.output.step_records import StepOutput
from coterie.runner.output.workflow_commands import CommandReader
from coterie.runner.steps.environment_files import (
    ENV_BLOCKED,
    SUMMARY_BYTES_MAX,
    BadFileCommand,
    EnvironmentFiles,
    key_values,
    paths,
)
from coterie.runner.steps.step_context import StepContext
from coterie.runner.steps.step_use import JobStepFailed, StepEffects
from coterie.sandbox.isolation.job_processes import CannotStart, Exit, JobCommand, LimitExceeded, SupervisorLost
from coterie.sandbox.output_reader import Listener, Turns

Run = Callable[[JobCommand, Listener], Awaitable[Exit]]


def open_files(step: StepContext) -> EnvironmentFiles:
    """The step's own environment files, which its `github` context then names. Raises JobStepFailed."""
    try:
        files = EnvironmentFiles(step.job.exchange, step.job.next_number())
    except UnexpectedFile as error:
        raise JobStepFailed(str(error)) from None
    step.github.update(files.context())
    return files


async def run_process(
    step: StepContext, files: EnvironmentFiles, command: JobCommand, tell: Callable[[str], None], run: Run | None = None
) -> None:
    """Runs it to its end; the step's effects grow even if it fails, or is cancelled. Raises JobStepFailed.

    It runs where the steps of the job do, unless `run` says otherwise. An exit code other than 0 is told by `tell`.
    """
    job = step.job
    reader = CommandReader(
        step.output, step.effects, job.masker, job.matchers, job.setting.workspace.source, command.env, job.tools.causes
    )
    failure: str | None = None
    try:
        exit_ = await (run or job.run)(command, reader.listener())
        if not exit_.ok:
            tell(f"Process completed with exit code {_code(exit_)}.")
    except (CannotStart, LimitExceeded, SupervisorLost) as error:
        raise JobStepFailed(str(error)) from None
    finally:
        failure = await take_files(files, step.effects, step.output)
        files.remove()
    if not exit_.ok:
        raise JobStepFailed(" ".join((_describe(exit_), *reader.explanations)), told=True)
    if (failure := reader.failure or failure) is not None:
        raise JobStepFailed(failure, told=True)


def _code(exit_: Exit) -> int | None:
    """The exit code as shells count: 128 and the number of the signal that ended it."""
    return exit_.code if exit_.signal is None else 128 + exit_.signal


def _describe(exit_: Exit) -> str:
    if exit_.signal is None:
        return f"Process completed with exit code {exit_.code}."
    hint = ""
    if exit_.signal == signal.SIGKILL:
        hint = " If nothing in the step sent it, the kernel may have run out of memory."
    return f"Process ended by {exit_}.{hint}"


OUTPUTS_MAX: Final = 1_000


@dataclass(slots=True)
class _Taken:
    """The contents of the files, and notes on them for the log."""

    effects: StepEffects
    errors: list[str] = field(default_factory=list[str])
    summary: str = ""
    failure: str | None = None


async def take_files(files: EnvironmentFiles, effects: StepEffects, output: StepOutput) -> str | None:
    """Adds what the files hold to `effects`; returns the first reason for which the step fails, which is told.

    They are read in a thread, as they may be long, and to their end even if the step was cancelled.
    """
    taken = _Taken(effects)
    with trio.CancelScope(shield=True):
        await trio.to_thread.run_sync(_take_all, files, taken)
    output.summary = taken.summary
    turns = Turns()
    for error in taken.errors:
        output.error(error)
        await turns.share()
    return taken.failure


def _take_all(files: EnvironmentFiles, taken: _Taken) -> None:
    for kind, take in _TAKERS.items():
        try:
            take(files, taken)
        except BadFileCommand as error:
            taken.errors += (f"Unable to process file command '{kind}' successfully.", str(error))
            taken.failure = taken.failure or f"Unable to process file command '{kind}': {error}"


def _take_output(files: EnvironmentFiles, taken: _Taken) -> None:
    outputs = taken.effects.outputs
    outputs.update(key_values(files.text("output")))
    if len(outputs) > OUTPUTS_MAX:
        outputs.clear()
        raise BadFileCommand(f"more than {OUTPUTS_MAX} outputs")


def _take_state(files: EnvironmentFiles, taken: _Taken) -> None:
    taken.effects.state.update(key_values(files.text("state")))


def _take_path(files: EnvironmentFiles, taken: _Taken) -> None:
    taken.effects.path.extend(paths(files.text("path")))


def _take_env(files: EnvironmentFiles, taken: _Taken) -> None:
    for name, value in key_values(files.text("env")):
        if name.upper() in ENV_BLOCKED:
            taken.errors.append(f"Can't store {name.upper()} output parameter using '$GITHUB_ENV' command.")
        else:
            taken.effects.env[name] = value


def _take_summary(files: EnvironmentFiles, taken: _Taken) -> None:
    try:
        taken.summary = files.text("step_summary")
    except BadFileCommand:
        taken.errors.append(
            f"$GITHUB_STEP_SUMMARY upload aborted, supports content up to a size of {SUMMARY_BYTES_MAX // 1024}k, got "
            f"{files.size_bytes('step_summary') // 1024}k. For more information see: https://docs.github.com/actions/"
            "using-workflows/workflow-commands-for-github-actions#adding-a-markdown-summary"
        )


_TAKERS: Final[dict[str, Callable[[EnvironmentFiles, _Taken], None]]] = {
    "path": _take_path,
    "env": _take_env,
    "step_summary": _take_summary,
    "state": _take_state,
    "output": _take_output,
}
"""The readers of the files in GitHub's order, which is that of their complaints."""
