"""Options and arguments shared by commands, and the lookup of a command's daemon."""

import os
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from coterie_protocols.dialects import WORKFLOW_DIRS
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.client.calls.client import Client

COMPLETIONS_MAX = 50
WORKFLOWS = Path(WORKFLOW_DIRS[0])
PARENT_DEPTH_MAX = 32
"""How many parent directories are searched for the repository root."""

Command = TypeVar("Command", bound=Callable[..., Any])


class SingleOption(click.Option):
    """An option that refuses a second value, where click would keep only the last one."""

    def add_to_parser(self, parser: Any, ctx: click.Context) -> None:
        parser.add_option(obj=self, opts=self.opts, dest=self.name, action="append")

    def consume_value(self, ctx: click.Context, opts: Mapping[str, Any]) -> Any:
        values = opts.get(name := self.name or "")
        if not isinstance(values, list):
            return super().consume_value(ctx, opts)
        if len(set(values)) > 1 and not ctx.resilient_parsing:
            raise UserError(f"{max(self.opts, key=len)} accepts only one value", "run the command once for each value")
        return super().consume_value(ctx, {name: values[0]})


single_option = partial(click.option, cls=SingleOption)
"""An option that selects one job, workflow, run or other object."""
repository_option = single_option(
    "--repository",
    "-r",
    metavar="REPO",
    help="Apply only to this repository: HOST/OWNER/NAME, a clone URL, a local path, or a pattern such as 'OWNER/*'.",
)
web_option = click.option("--web", is_flag=True, help="Open in the dashboard instead.")
log_failed_option = click.option("--log-failed", is_flag=True, help="Print the logs of only the failed steps.")
config_option = click.option("--config", type=click.Path(path_type=Path), metavar="FILE", help="YAML settings file.")
data_dir_option = click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="Data directory for the key, clock, blobs and logs.",
)


def find_workflows_dir() -> Path | None:
    """Return the workflow directory of the working directory or its repository, if any. GitHub's comes first."""
    parents = (Path(*[".."] * depth) for depth in range(PARENT_DEPTH_MAX))
    root = next((root for root in parents if (root / ".git").exists()), Path())
    return next(filter(Path.is_dir, (base / name for base in (Path(), root) for name in WORKFLOW_DIRS)), None)


class WorkflowPath(click.Path):
    """A workflow path. A bare name, such as `ci.yml` or `ci`, is also looked up in .github/workflows."""

    def __init__(self) -> None:
        super().__init__(path_type=Path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Path:
        path = Path(os.fsdecode(super().convert(value, param, ctx)))
        if not path.name or os.fsdecode(value) != path.name or _has_workflows(path):
            return path
        directories = (Path(), *filter(None, [find_workflows_dir()]))
        files = (directory / f"{path}{suffix}" for suffix in ("", ".yml", ".yaml") for directory in directories)
        return next(filter(os.path.isfile, files), path)


def _has_workflows(path: Path) -> bool:
    """Return whether `path` is a file or a directory with YAML files. `docs` may mean the workflow `docs.yml`."""
    return any(path.glob("*.y*ml")) if os.path.isdir(path) else os.path.exists(path)


class Seconds(click.FloatRange):
    """A number of seconds, or a duration with a unit, such as 90s or 1.5h."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if isinstance(value, str) and value[:1].isdigit() and value.strip()[-1:].isalpha():
            from coterie.formats.quantities import parse_duration_s

            try:
                value = parse_duration_s(value)
            except ValueError as error:
                self.fail(str(error), param, ctx)
        return super().convert(value, param, ctx)


def resolve_workflow_path(file: Path | None) -> Path:
    """Return FILE, which may be a directory, or else .github/workflows. Raise UserError if there is neither."""
    if path := file or find_workflows_dir():
        return path
    raise UserError(
        "no FILE was specified and no .github/workflows directory was found",
        "run this inside a repository, or pass a FILE",
    )


def json_option(command: Command) -> Command:
    """Add `--json`, for commands that do not need a daemon."""
    return click.option("--json", "as_json", is_flag=True, help="Print JSON with stable keys.")(command)


def socket_option(command: Command) -> Command:
    """Add `--socket`."""
    option = click.option(
        "--socket", type=click.Path(path_type=Path), metavar="PATH", help="Control socket of the daemon, or ssh://HOST."
    )
    return option(command)


def daemon_options(command: Command) -> Command:
    """Add `--socket` and `--json`."""
    return socket_option(json_option(command))


def get_client(socket: Path | None) -> "Client":
    """Return the client for the command's `--socket`, else the global `--socket`, else the default socket."""
    from coterie.client.calls.client import find_client  # A slow import that commands without a daemon avoid.

    context = click.get_current_context()
    client = find_client(socket or context.find_root().params.get("socket"))
    if not context.params.get("as_json"):
        client.on_warning = _warn
    return client


@cache
def _warn(text: str) -> None:
    """Print a warning from the daemon, at most once."""
    from coterie.cli.render.output import print_message
    from coterie.cli.render.terminal_text import flatten_line

    print_message(f"warning: {flatten_line(text)}")


def format_location_options() -> str:
    """Return the --config and --data-dir options of the current command, to append to a suggested command."""
    import shlex  # Needed only for hints.

    context, typed = click.get_current_context(), click.core.ParameterSource.COMMANDLINE
    names = (name for name in ("config", "data_dir") if context.get_parameter_source(name) is typed)
    return "".join(f" --{name.replace('_', '-')} {shlex.quote(str(context.params[name]))}" for name in names)


def reject_options(names: Collection[str], purpose: str) -> None:
    """Raise UserError for the first option of the command whose parameter name is in `names`."""
    for parameter in click.get_current_context().command.params:
        if parameter.name in names:
            raise UserError(f"{max(parameter.opts, key=len)} applies only to {purpose}", "omit the option")


def reject_empty(context: click.Context, parameter: click.Parameter, value: str | None) -> str | None:
    """Raise UserError for an empty value. It usually comes from an unset shell variable, and would match everything."""
    if value is not None and not value.strip():
        name = parameter.opts[0] if isinstance(parameter, click.Option) else parameter.human_readable_name
        raise UserError(f"{name} is empty", "check your script for an unset variable")
    return value


text_argument = partial(click.argument, callback=reject_empty)
"""A click argument that must not be empty."""


def run_argument(command: Command) -> Command:
    """Add the RUN argument: `last`, an ID, a unique ID prefix, or any other form that `targets.find_run` accepts."""
    return text_argument("run", shell_complete=complete_run)(command)


def optional_run_argument(command: Command) -> Command:
    """Add an optional RUN argument, as in `run_argument`."""
    return text_argument("run", required=False, shell_complete=complete_run)(command)


def complete_run(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[str]:
    from coterie.app.local.store.directories import iter_local_runs
    from coterie.client.calls.client import find_client

    client = find_client(context.find_root().params.get("socket"))
    names = ["last", "@last", "@last-failed", *(run.id for run in iter_local_runs())]
    with suppress(UserError):  # completion cannot show errors
        names += [run["run"] for run in client.runs(COMPLETIONS_MAX)["runs"]]
        names += [execution["id"] for execution in client.executions(COMPLETIONS_MAX)]
    return [name for name in names if name.startswith(incomplete)]


def is_engine_workflow(path: Path) -> bool:
    """Return whether `path` is a `coterie: 1` file rather than a GitHub Actions workflow.

    Raise UserError if the file cannot be read.
    """
    from coterie.system.input_files import is_engine_file, read_workflow_text

    return is_engine_file(read_workflow_text(path))


class AdvisedCommand(click.Command):
    """A command that rejects extra arguments with `advice`, an error message and a hint.

    The arguments are not echoed, because one of them may be a secret.
    """

    allow_extra_args = True

    def __init__(self, *arguments: Any, advice: tuple[str, str], **kwargs: Any) -> None:
        super().__init__(*arguments, **kwargs)
        self._advice = advice

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Raise UserError if there are extra arguments."""
        extra = super().parse_args(ctx, args)
        if extra and not ctx.resilient_parsing:
            raise UserError(*self._advice)
        return extra


def parse_repository_option(text: str | None) -> str:
    """Parse --repository, or return "" if it is unset. Paths are made absolute for the daemon."""
    if text is None:
        return ""
    if not text.strip():  # An unset shell variable must not expose a secret to all repositories.
        raise UserError("--repository is empty", "name a repository, or omit the option to apply to all repositories")
    is_path = text.startswith((".", "~")) or ("/" not in text and Path(text).is_dir())
    return to_daemon_path(Path(text).expanduser()) if is_path else text


def to_daemon_path(path: Path) -> str:
    """Return a local path for a request. Raise UserError if the daemon is on another machine."""
    context = click.get_current_context(silent=True)
    remote = context and get_client(context.params.get("socket")).remote
    if remote:
        problem = f"{path} is on this machine, but the daemon is on {remote.destination}"
        raise UserError(
            problem, f"give the repository's URL, or run the command there, with `ssh {remote.destination}`"
        )
    return str(path.absolute())
