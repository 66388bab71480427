"""The options and arguments that commands share, and how a command finds its daemon."""

import os
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.client.calls.client import Client

COMPLETED_MAX = 50
WORKFLOWS = Path(".github/workflows")
DEEP_MAX = 32
"""The number of folders above this one in which the top of a repository is looked for."""

Command = TypeVar("Command", bound=Callable[..., Any])
repository_option = click.option(
    "--repository",
    "-r",
    metavar="REPO",
    help="Only for runs of this repository: HOST/OWNER/NAME, its clone URL, or the path of its folder.",
)
config_option = click.option("--config", type=click.Path(path_type=Path), metavar="FILE", help="Settings as YAML.")
data_dir_option = click.option(
    "--data-dir", type=click.Path(path_type=Path), metavar="DIR", help="Key, clock, blobs and logs."
)


def workflows_folder() -> Path | None:
    """The .github/workflows of this folder, or of the repository around it."""
    if WORKFLOWS.is_dir():
        return WORKFLOWS
    tops = (Path(*[".."] * depth) for depth in range(DEEP_MAX))
    top = next((top for top in tops if (top / ".git").exists()), Path())
    return top / WORKFLOWS if (top / WORKFLOWS).is_dir() else None


class WorkflowPath(click.Path):
    """The path of a workflow. A name that is not in this folder is looked for in the repository's .github/workflows."""

    def __init__(self) -> None:
        super().__init__(path_type=Path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Path:
        """The path that the file has."""
        path = Path(os.fsdecode(super().convert(value, param, ctx)))
        if path != Path(path.name) or path.exists() or (folder := workflows_folder()) is None:
            return path
        return folder / path.name if (folder / path.name).is_file() else path


def workflow_or_folder(file: Path | None) -> Path:
    """The FILE of a command, which may be a folder of them, and by default is the repository's. Raises UserError."""
    if found := file or workflows_folder():
        return found
    raise UserError("there is no FILE, and no .github/workflows here", "go into the repository, or name a FILE")


def json_option(command: Command) -> Command:
    """`--json`, for commands that need no daemon."""
    return click.option("--json", "as_json", is_flag=True, help="Print one JSON document with stable keys.")(command)


def daemon_options(command: Command) -> Command:
    """`--socket` and `--json`."""
    socket = click.option(
        "--socket", type=click.Path(path_type=Path), metavar="PATH", help="Control socket of the daemon."
    )
    return socket(json_option(command))


def client_of(socket: Path | None) -> "Client":
    """The client for a command's `--socket`, else the one before the subcommand, else the default."""
    from coterie.client.calls.client import find_client  # commands that need no daemon need not wait for it

    context = click.get_current_context()
    client = find_client(socket or context.find_root().params.get("socket"))
    if not context.params.get("as_json"):
        client.on_warning = _warn
    return client


@cache
def _warn(text: str) -> None:
    """Passes on a warning of the daemon, once."""
    from coterie.cli.render.output import say
    from coterie.cli.render.terminal_text import one_line

    say(f"warning: {one_line(text)}")


def refuse_options(names: Collection[str], why: str) -> None:
    """Raises UserError for the first of these parameters of the command, by the option that sets it."""
    for parameter in click.get_current_context().command.params:
        if parameter.name in names:
            raise UserError(f"{max(parameter.opts, key=len)} is for {why}", "leave it out")


def refuse_empty(context: click.Context, parameter: click.Parameter, value: str | None) -> str | None:
    """Raises UserError for the empty text that a script gives whose variable is not set: it would match everything."""
    if value is not None and not value.strip():
        name = parameter.opts[0] if isinstance(parameter, click.Option) else parameter.human_readable_name
        raise UserError(f"{name} is empty", "is a variable of your script not set?")
    return value


text_argument = partial(click.argument, callback=refuse_empty)
"""An argument that names something."""


def run_argument(command: Command) -> Command:
    """The RUN of a command: `last`, an id or its unique beginning, and what else `targets.find_run` tells."""
    return text_argument("run", shell_complete=_complete_run)(command)


def optional_run(command: Command) -> Command:
    """An optional RUN, otherwise like that of `run_argument`."""
    return text_argument("run", required=False, shell_complete=_complete_run)(command)


def _complete_run(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[str]:
    from coterie.client.calls.client import find_client
    from coterie.local.store.directories import local_runs

    client = find_client(context.find_root().params.get("socket"))
    names = ["last", "@last", "@last-failed", *(run.id for run in local_runs())]
    with suppress(UserError):  # completion has nowhere to complain
        names += [run["run"] for run in client.runs(COMPLETED_MAX)["runs"]]
        names += [execution["id"] for execution in client.executions(COMPLETED_MAX)]
    return [name for name in names if name.startswith(incomplete)]


def is_engine_workflow(path: Path) -> bool:
    """Is it a `coterie: 1` file? Else it is taken for one of GitHub Actions. Raises UserError where there is none."""
    from coterie.system.given_file import is_engine_file, workflow_text

    return is_engine_file(workflow_text(path))


class AdvisedCommand(click.Command):
    """A command that answers arguments for which it has no place with `advice`: what is wrong, and what to type.

    It does not repeat them: one may be a secret.
    """

    allow_extra_args = True

    def __init__(self, *arguments: Any, advice: tuple[str, str], **more: Any) -> None:
        super().__init__(*arguments, **more)
        self._advice = advice

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Raises UserError for arguments that are left over."""
        left = super().parse_args(ctx, args)
        if left and not ctx.resilient_parsing:
            raise UserError(*self._advice)
        return left


def given_repository(text: str | None) -> str:
    """Reads --repository; "" without it. A relative path becomes an absolute one: the daemon works elsewhere."""
    if text is None:
        return ""
    if not text.strip():  # an unset variable of a script must not open a secret to all
        raise UserError("--repository is empty", "name a repository, or leave the option out to mean all of them")
    is_path = text.startswith((".", "~")) or ("/" not in text and Path(text).is_dir())
    return str(Path(text).expanduser().absolute()) if is_path else text
