"""Runs a step's process and collects its workflow commands and environment files.

Source: actions/runner, src/Runner.Worker/FileCommandManager.cs.
"""

import os
import signal
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import trio

from coterie.actions.runner.files.exchange import UnexpectedFile
from coterie.actions.runner.jobs.hosted_tools import recommend_image
from coterie.actions.runner.output.step_records import StepOutput
from coterie.actions.runner.output.workflow_commands import CommandReader
from coterie.actions.runner.steps.attestation_subjects import AttestationSubjects
from coterie.actions.runner.steps.environment_files import (
    ENV_BLOCKED,
    PATH_ENTRIES_MAX,
    SUMMARY_BYTES_MAX,
    BadFileCommand,
    EnvironmentFiles,
    parse_key_values,
    parse_paths,
)
from coterie.actions.runner.steps.step_context import StepContext
from coterie.actions.runner.steps.step_use import JobStepFailed, StepEffects
from coterie.formats.generated_steps import is_generated_script
from coterie.formats.log_lines import NO_CHECKOUT_HINT
from coterie.sandbox.isolation.job_processes import CannotStart, Exit, JobCommand, LimitExceeded, SupervisorLost
from coterie.sandbox.output_reader import OutputListener, TimeSlicer

CommandRunner = Callable[[JobCommand, OutputListener], Awaitable[Exit]]


def open_files(step: StepContext) -> EnvironmentFiles:
    """Create the step's environment files and add them to its `github` context. Raise JobStepFailed on failure."""
    try:
        files = EnvironmentFiles(step.job.exchange, step.job.allocate_number(), step.job.subjects.encode())
    except UnexpectedFile as error:
        raise JobStepFailed(str(error)) from None
    step.github.update(files.get_paths())
    return files


async def run_process(
    step: StepContext,
    files: EnvironmentFiles,
    command: JobCommand,
    report_exit: Callable[[str], None],
    run: CommandRunner | None = None,
) -> None:
    """Run `command` to completion. Raise JobStepFailed on failure.

    The step's effects are collected even if it fails or is cancelled. The command runs where the job's steps run,
    unless `run` is given. A nonzero exit code is reported through `report_exit`.
    """
    job = step.job
    reader = CommandReader(
        step.output,
        step.effects,
        job.masker,
        job.matchers,
        job.config.workspace.source,
        command.env,
        job.resources.failure_hints,
        job.config.workspace.to_host,
        job.explanations,
        job.readable_root,
    )
    failure: str | None = None
    try:
        exit_ = await (run or job.run)(command, reader.create_listener())
        if not exit_.ok and (message := job.resources.containers.explain_failure()):
            raise JobStepFailed(message)
        if not exit_.ok:
            report_exit(f"Process completed with exit code {to_shell_exit_code(exit_)}.")
    except (CannotStart, LimitExceeded, SupervisorLost) as error:
        raise JobStepFailed(str(error)) from None
    finally:
        failure = await process_files(files, step.effects, step.output, job.subjects)
        del step.effects.path[:-PATH_ENTRIES_MAX]
        files.remove()
    if not exit_.ok:
        is_on_host = run is None and job.resources.containers.job is None
        is_in_image = bool(job.config.workspace.image_root)
        missing = reader.missing_programs if is_on_host and not (is_in_image and reader.explanations) else {}
        hints = (*reader.explanations, *recommend_image(missing, job.definition.labels, is_in_image))
        for hint in hints:
            step.write(hint)
        if not hints and _lacks_checkout(step):
            step.write(NO_CHECKOUT_HINT)
        raise JobStepFailed(" ".join((_describe_exit(exit_), *hints)), already_logged=True)
    if (failure := reader.failure or failure) is not None:
        raise JobStepFailed(failure, already_logged=True)


def _lacks_checkout(step: StepContext) -> bool:
    if is_generated_script(step.use.step.run or ""):
        return False
    if any("checkout" in (other.uses or "").lower() for other in step.job.definition.steps):
        return False
    with suppress(OSError), os.scandir(step.job.config.workspace.source) as entries:  # a step may have removed it
        return next(entries, None) is None
    return False


def to_shell_exit_code(exit_: Exit) -> int:
    """Return the exit code as shells report it: 128 plus the signal number for a process that was killed."""
    return exit_.returncode if exit_.signal is None else 128 + exit_.signal


def _describe_exit(exit_: Exit) -> str:
    if exit_.signal is None:
        return f"Process completed with exit code {exit_.code}."
    hint = ""
    if exit_.signal == signal.SIGKILL:
        hint = " If the step did not send this signal, the machine may have run out of memory."
    return f"Process terminated by {exit_}.{hint}"


OUTPUTS_MAX: Final = 1_000


@dataclass(slots=True)
class _FileResults:
    """The parsed contents of the environment files, and the errors to log."""

    effects: StepEffects
    subjects: AttestationSubjects
    errors: list[str] = field(default_factory=list[str])
    summary: str = ""
    failure: str | None = None


async def process_files(
    files: EnvironmentFiles, effects: StepEffects, output: StepOutput, subjects: AttestationSubjects
) -> str | None:
    """Apply the environment files to `effects` and log any errors. Return the first error that fails the step.

    The files may be large, so they are read in a thread. They are read completely even if the step was cancelled.
    """
    if files.are_empty():  # true for most steps, which then need no thread
        return None
    results = _FileResults(effects, subjects)
    with trio.CancelScope(shield=True):
        await trio.to_thread.run_sync(_read_all, files, results)
    output.summary = results.summary
    yielder = TimeSlicer()
    for error in results.errors:
        output.error(error)
        await yielder.yield_if_due()
    return results.failure


def _read_all(files: EnvironmentFiles, results: _FileResults) -> None:
    for kind, read in _READERS.items():
        try:
            read(files, results)
        except BadFileCommand as error:
            results.errors += (f"Unable to process file command '{kind}' successfully.", str(error))
            results.failure = results.failure or f"Unable to process file command '{kind}': {error}"


def _read_output(files: EnvironmentFiles, results: _FileResults) -> None:
    outputs = results.effects.outputs
    outputs.update(parse_key_values(files.read_text("output")))
    if len(outputs) > OUTPUTS_MAX:
        outputs.clear()
        raise BadFileCommand(f"more than {OUTPUTS_MAX} outputs")


def _read_state(files: EnvironmentFiles, results: _FileResults) -> None:
    results.effects.state.update(parse_key_values(files.read_text("state")))


def _read_artifacts(files: EnvironmentFiles, results: _FileResults) -> None:
    results.subjects.declare(files.read_text("artifacts"))


def _read_path(files: EnvironmentFiles, results: _FileResults) -> None:
    results.effects.path.extend(parse_paths(files.read_text("path")))


def _read_env(files: EnvironmentFiles, results: _FileResults) -> None:
    for name, value in parse_key_values(files.read_text("env")):
        if name.upper() in ENV_BLOCKED:
            results.errors.append(f"Can't store {name.upper()} output parameter using '$GITHUB_ENV' command.")
        else:
            results.effects.env[name] = value


def _read_summary(files: EnvironmentFiles, results: _FileResults) -> None:
    try:
        results.summary = files.read_text("step_summary")
    except BadFileCommand:
        results.errors.append(
            f"$GITHUB_STEP_SUMMARY upload aborted, supports content up to a size of {SUMMARY_BYTES_MAX // 1024}k, got "
            f"{files.get_size_bytes('step_summary') // 1024}k. For more information see: https://docs.github.com/actions/"
            "using-workflows/workflow-commands-for-github-actions#adding-a-markdown-summary"
        )


_READERS: Final[dict[str, Callable[[EnvironmentFiles, _FileResults], None]]] = {
    "path": _read_path,
    "env": _read_env,
    "step_summary": _read_summary,
    "state": _read_state,
    "output": _read_output,
    "artifacts": _read_artifacts,
}
"""The file readers in GitHub's order, which determines the order of error messages."""
