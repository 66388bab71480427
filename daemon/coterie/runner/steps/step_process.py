"""Runs a step's process and collects its workflow commands and environment files.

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
    """Create the step's environment files and add them to its `github` context. Raise JobStepFailed on failure."""
    try:
        files = EnvironmentFiles(step.job.exchange, step.job.next_number())
    except UnexpectedFile as error:
        raise JobStepFailed(str(error)) from None
    step.github.update(files.context())
    return files


async def run_process(
    step: StepContext,
    files: EnvironmentFiles,
    command: JobCommand,
    report_exit: Callable[[str], None],
    run: Run | None = None,
) -> None:
    """Run `command` to completion. Raise JobStepFailed on failure.

    The step's effects are collected even if it fails or is cancelled. The command runs where the job's steps run,
    unless `run` is given. A nonzero exit code is reported through `report_exit`.
    """
    job = step.job
    reader = CommandReader(
        step.output, step.effects, job.masker, job.matchers, job.setting.workspace.source, command.env, job.tools.causes
    )
    failure: str | None = None
    try:
        exit_ = await (run or job.run)(command, reader.listener())
        if not exit_.ok:
            report_exit(f"Process completed with exit code {_code(exit_)}.")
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
    """Return the exit code as shells report it: 128 plus the signal number for a process that was killed."""
    return exit_.code if exit_.signal is None else 128 + exit_.signal


def _describe(exit_: Exit) -> str:
    if exit_.signal is None:
        return f"Process completed with exit code {exit_.code}."
    hint = ""
    if exit_.signal == signal.SIGKILL:
        hint = " If the step did not send this signal, the machine may have run out of memory."
    return f"Process terminated by {exit_}.{hint}"


OUTPUTS_MAX: Final = 1_000


@dataclass(slots=True)
class _Taken:
    """The parsed contents of the environment files, and the errors to log."""

    effects: StepEffects
    errors: list[str] = field(default_factory=list[str])
    summary: str = ""
    failure: str | None = None


async def take_files(files: EnvironmentFiles, effects: StepEffects, output: StepOutput) -> str | None:
    """Apply the environment files to `effects` and log any errors. Return the first error that fails the step.

    The files may be large, so they are read in a thread. They are read completely even if the step was cancelled.
    """
    results = _Taken(effects)
    with trio.CancelScope(shield=True):
        await trio.to_thread.run_sync(_take_all, files, results)
    output.summary = results.summary
    yielder = Turns()
    for error in results.errors:
        output.error(error)
        await yielder.share()
    return results.failure


def _take_all(files: EnvironmentFiles, results: _Taken) -> None:
    for kind, read in _TAKERS.items():
        try:
            read(files, results)
        except BadFileCommand as error:
            results.errors += (f"Unable to process file command '{kind}' successfully.", str(error))
            results.failure = results.failure or f"Unable to process file command '{kind}': {error}"


def _take_output(files: EnvironmentFiles, results: _Taken) -> None:
    outputs = results.effects.outputs
    outputs.update(key_values(files.text("output")))
    if len(outputs) > OUTPUTS_MAX:
        outputs.clear()
        raise BadFileCommand(f"more than {OUTPUTS_MAX} outputs")


def _take_state(files: EnvironmentFiles, results: _Taken) -> None:
    results.effects.state.update(key_values(files.text("state")))


def _take_path(files: EnvironmentFiles, results: _Taken) -> None:
    results.effects.path.extend(paths(files.text("path")))


def _take_env(files: EnvironmentFiles, results: _Taken) -> None:
    for name, value in key_values(files.text("env")):
        if name.upper() in ENV_BLOCKED:
            results.errors.append(f"Can't store {name.upper()} output parameter using '$GITHUB_ENV' command.")
        else:
            results.effects.env[name] = value


def _take_summary(files: EnvironmentFiles, results: _Taken) -> None:
    try:
        results.summary = files.text("step_summary")
    except BadFileCommand:
        results.errors.append(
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
"""The file readers in GitHub's order, which determines the order of error messages."""
