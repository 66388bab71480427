"""Runs the script of a `run` step, by the command lines that GitHub's runner builds.

Source: actions/runner, src/Runner.Worker/Handlers/ScriptHandler.cs and ScriptHandlerHelpers.cs.
"""

import os
import shlex
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final

import trio

from coterie.runner.files.exchange import UnexpectedFile
from coterie.runner.steps.step_context import StepContext, listed
from coterie.runner.steps.step_process import open_files, run_process
from coterie.runner.steps.step_use import JobStepFailed
from coterie.sandbox.isolation.job_processes import JobCommand

_ARGUMENTS: Final = {
    "bash": "--noprofile --norc -e -o pipefail {0}",
    "sh": "-e {0}",
    "python": "{0}",
    "pwsh": "-command \". '{0}'\"",
    "powershell": "-command \". '{0}'\"",
}
_EVERYWHERE: Final = ("bash", "sh")
_EXTENSIONS: Final = {"bash": ".sh", "sh": ".sh", "python": ".py", "pwsh": ".ps1", "powershell": ".ps1"}


class BadShell(Exception):
    """The `shell` of a step cannot be used; the text says why."""


@dataclass(frozen=True, slots=True)
class ShellCommand:
    """A program and its arguments; `display` is the line for the log, with `{0}` in the place of the script."""

    argv: tuple[str, ...]
    display: str


PATH_BYTES_MAX: Final = 32 * 4096 - len("PATH=") - 1
"""Linux gives no program a longer one."""


async def run_script(step: StepContext) -> None:
    """Runs it to its end. Raises ExpressionError, JobStepFailed."""
    files = open_files(step)
    # A script is no action: that of a composite one finds these in its `env` alone.
    step.github.update(action_repository="", action_ref="")
    given, defaults = step.use.step, step.scope.defaults
    text, shell, folder = await step.evaluated(
        lambda: (step.text(given.run), step.text(given.shell), step.text(given.working_directory))
    )
    env, workspace = step.variables(), step.job.setting.workspace
    command = await _command(step, text, shell or defaults.shell or None, env.get("PATH", ""))
    await step.begin((*text.strip().splitlines(), f"shell: {command.display}", *listed("env", step.env)))
    # One that the step gives counts, even if it comes to nothing.
    where = workspace.source / (folder if given.working_directory is not None else defaults.working_directory or "")
    await run_process(step, files, JobCommand(command.argv, env, where), step.output.error)


async def _command(step: StepContext, text: str, shell: str | None, search_path: str) -> ShellCommand:
    if (size := len(os.fsencode(search_path))) > PATH_BYTES_MAX:
        raise JobStepFailed(
            f"PATH has {size:,} bytes, and no program can start with more than {PATH_BYTES_MAX:,}: "
            "write less to GITHUB_PATH"
        )
    exchange = step.job.exchange
    name, data = script_of(shell, text, f"script_{step.job.next_number()}")
    try:
        exchange.make(name, data)
        if step.job.tools.containers.job is not None:
            return shell_command(shell or "sh", exchange.path(name), search_path, find=lambda program, _: program)
        # Steps name the folders: there may be thousands, and some on a disk that does not answer.
        path = exchange.path(name)
        command = await trio.to_thread.run_sync(shell_command, shell, path, search_path, abandon_on_cancel=True)
        return command if shell is None else _found_by_job(shell, command)
    except (BadShell, UnexpectedFile) as error:
        raise JobStepFailed(str(error)) from None


_FIND: Final = 'command -v "$0" >/dev/null || { echo "::error::$0: command not found"; exit 127; }; exec "$0" "$@"'


def _found_by_job(shell: str, command: ShellCommand) -> ShellCommand:
    """Lets the job look for the program: it may be in a /tmp of the job's own, or installed by a step with `sudo`."""
    name = shell.split()[0]
    argv = command.argv if name in _EVERYWHERE else ("/bin/sh", "-c", _FIND, name, *command.argv[1:])
    return replace(command, argv=argv)


def find_program(name: str, search_path: str) -> str | None:
    """The program that a shell would run under that name."""
    for folder in search_path.split(":"):
        path = os.path.join(folder, name)
        if os.access(path, os.X_OK) and not os.path.isdir(path):
            return os.path.abspath(path)
    return None


def shell_command(
    shell: str | None, script: str, search_path: str, find: Callable[[str, str], str | None] = find_program
) -> ShellCommand:
    """The command for `script`. Without a shell bash without pipefail if there is one, else sh. Raises BadShell."""
    if shell is None:
        # GitHub's runner leaves pipefail off unless the workflow says `shell: bash`.
        program = find("bash", search_path)
        return _shell_command("-e {0}", script, program or find("sh", search_path) or "sh")
    name, _, arguments = shell.strip().partition(" ")
    arguments = arguments.strip() or _ARGUMENTS.get(name, "")
    if "{0}" not in arguments:
        raise BadShell(
            "Invalid shell option. Shell must be a valid built-in (bash, sh, cmd, powershell, pwsh) or a format string "
            "containing '{0}'"
        )
    return _shell_command(arguments, script, find(name, search_path) or name)


def script_of(shell: str | None, text: str, name: str) -> tuple[str, bytes]:
    """The name of a script's file, with the extension that its shell wants, and its bytes: UTF-8 without a BOM."""
    program = (shell or "sh").strip().partition(" ")[0]
    if program in ("pwsh", "powershell"):
        text = (
            "$ErrorActionPreference = 'stop'\n" + text + "\n"
            "if ((Test-Path -LiteralPath variable:\\LASTEXITCODE)) { exit $LASTEXITCODE }"
        )
    return name + _EXTENSIONS.get(program, ""), text.encode("utf-8", "surrogatepass")


def _shell_command(arguments: str, script: str, program: str) -> ShellCommand:
    try:
        # The path is put in after the split: it may hold blanks. Within pwsh's quotes it stands in the middle.
        words = [word.replace("{0}", script) for word in _words(arguments)]
    except ValueError as error:
        raise BadShell(f"the shell {program} {arguments!r}: {error}") from None
    return ShellCommand((program, *words), f"{program} {arguments}")


@lru_cache(maxsize=64)
def _words(arguments: str) -> tuple[str, ...]:
    return tuple(shlex.split(arguments))
