"""Runs the script of a `run` step with the same command line as GitHub's runner.

Source: actions/runner, src/Runner.Worker/Handlers/ScriptHandler.cs and ScriptHandlerHelpers.cs.
"""

import os
import shlex
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.files.exchange import UnexpectedFile
from coterie.actions.runner.steps.environment_files import PATH_BYTES_MAX
from coterie.actions.runner.steps.skipped_files import split_step
from coterie.actions.runner.steps.step_context import StepContext, format_section
from coterie.actions.runner.steps.step_process import open_files, run_process
from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.formats.generated_steps import is_generated_script
from coterie.sandbox.image_programs import find_image_program
from coterie.sandbox.isolation.job_processes import JobCommand

_ARGUMENTS: Final = {
    "bash": "--noprofile --norc -e -o pipefail {0}",
    "sh": "-e {0}",
    "python": "{0}",
    "pwsh": "-command \". '{0}'\"",
    "powershell": "-command \". '{0}'\"",
}
_STANDARD_SHELLS: Final = ("bash", "sh")
_EXTENSIONS: Final = {"bash": ".sh", "sh": ".sh", "python": ".py", "pwsh": ".ps1", "powershell": ".ps1"}


class BadShell(Exception):
    """The `shell` of a step is invalid. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class ShellCommand:
    """A program and its arguments. `display` is the command for the log, with `{0}` in place of the script."""

    argv: tuple[str, ...]
    display: str


async def run_script(step: StepContext) -> None:
    """Run the step's script to completion. Raise ExpressionError or JobStepFailed on failure."""
    files = open_files(step)
    # A script is not an action. Inside a composite action, these values are available only through `env`.
    step.github.update(action_repository="", action_ref="")
    definition, defaults = step.use.step, step.scope.defaults
    text, shell, directory = await step.evaluate_with_hashes(
        lambda: (step.render(definition.run), step.render(definition.shell), step.render(definition.working_directory))
    )
    step.job.config.trace.record_program((text, shell or defaults.shell or "", *map(str, step.env.values())))
    env = step.build_variables()
    command = await _prepare_command(step, text, shell or defaults.shell or None, env.get("PATH", ""))
    # Run links show logs, and the variables of a generated step include those of `coterie exec --env`.
    shown_env = () if is_generated_script(text) else format_section("env", step.env)
    await step.log_start((*text.strip().splitlines(), f"shell: {command.display}", *shown_env))
    cwd = resolve_working_directory(step, directory)
    async with split_step(step) as variables:
        await run_process(step, files, JobCommand(command.argv, {**env, **variables}, cwd), step.output.error)


def resolve_working_directory(step: StepContext, evaluated: str) -> Path:
    """Return a script's directory. The step's own `working-directory` overrides the default even if it is empty."""
    is_set = step.use.step.working_directory is not None
    return step.job.config.workspace.job_source / (evaluated if is_set else step.scope.defaults.working_directory or "")


async def _prepare_command(step: StepContext, text: str, shell: str | None, search_path: str) -> ShellCommand:
    if (size := len(os.fsencode(search_path))) > PATH_BYTES_MAX:
        raise JobStepFailed(
            f"PATH is {size:,} bytes long, but programs cannot start with more than {PATH_BYTES_MAX:,}; add fewer "
            "entries to GITHUB_PATH"
        )
    exchange = step.job.exchange
    name, data = build_script_file(shell, text, f"script_{step.job.allocate_number()}")
    try:
        exchange.create(name, data)
        if step.job.resources.containers.job is not None:
            return build_shell_command(
                shell or "sh", exchange.get_path(name), search_path, find=lambda program, _: program
            )
        # Search in a thread: steps control PATH, which may have thousands of entries or an unresponsive file system.
        path, root = exchange.get_path(name), step.job.config.workspace.image_root
        find = partial(find_image_program, root) if root else find_program
        command = await trio.to_thread.run_sync(
            build_shell_command, shell, path, search_path, find, abandon_on_cancel=True
        )
        return command if shell is None else _defer_lookup_to_job(shell, command)
    except (BadShell, UnexpectedFile) as error:
        raise JobStepFailed(str(error)) from None


_LOOKUP_SCRIPT: Final = (
    'command -v "$0" >/dev/null || { echo "::error::$0: command not found"; exit 127; }; exec "$0" "$@"'
)


def _defer_lookup_to_job(shell: str, command: ShellCommand) -> ShellCommand:
    """Look up the shell inside the job, since it may be in the job's private /tmp or installed with `sudo`."""
    name = shell.split()[0]
    argv = command.argv if name in _STANDARD_SHELLS else ("/bin/sh", "-c", _LOOKUP_SCRIPT, name, *command.argv[1:])
    return replace(command, argv=argv)


def find_program(name: str, search_path: str) -> str | None:
    """Return the path that a shell would resolve `name` to, or None."""
    for directory in search_path.split(":"):
        path = os.path.join(directory, name)
        if os.access(path, os.X_OK) and not os.path.isdir(path):
            return os.path.abspath(path)
    return None


def build_shell_command(
    shell: str | None, script: str, search_path: str, find: Callable[[str, str], str | None] = find_program
) -> ShellCommand:
    """Return the command that runs `script`. Raise BadShell if `shell` is invalid.

    The default shell is bash without pipefail, or sh if bash is not installed.
    """
    if shell is None:
        # GitHub's runner enables pipefail only if the workflow specifies `shell: bash`.
        program = find("bash", search_path)
        return _fill_shell_template("-e {0}", script, program or find("sh", search_path) or "sh")
    name, _, arguments = shell.strip().partition(" ")
    arguments = arguments.strip() or _ARGUMENTS.get(name, "")
    if "{0}" not in arguments:
        raise BadShell(
            "Invalid shell option. Shell must be a valid built-in (bash, sh, cmd, powershell, pwsh) or a format string "
            "containing '{0}'"
        )
    return _fill_shell_template(arguments, script, find(name, search_path) or name)


def build_script_file(shell: str | None, text: str, name: str) -> tuple[str, bytes]:
    """Return the script's file name and content.

    The name has the extension that the shell needs. The content is UTF-8 without a BOM.
    """
    program = (shell or "sh").strip().partition(" ")[0]
    if program in ("pwsh", "powershell"):
        text = (
            "$ErrorActionPreference = 'stop'\n" + text + "\n"
            "if ((Test-Path -LiteralPath variable:\\LASTEXITCODE)) { exit $LASTEXITCODE }"
        )
    return name + _EXTENSIONS.get(program, ""), text.encode("utf-8", "surrogatepass")


def _fill_shell_template(arguments: str, script: str, program: str) -> ShellCommand:
    try:
        # Substitute the path after splitting, since it may contain spaces. For pwsh it is embedded in an argument.
        words = [word.replace("{0}", script) for word in _split_arguments(arguments)]
    except ValueError as error:
        raise BadShell(f"cannot parse the arguments {arguments!r} of shell {program}: {error}") from None
    return ShellCommand((program, *words), f"{program} {arguments}")


@lru_cache(maxsize=64)
def _split_arguments(arguments: str) -> tuple[str, ...]:
    return tuple(shlex.split(arguments))
