"""`coterie exec` runs a command on the coterie, once or for each item, and `coterie output` reads its results."""

import os
from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any, Final

import click

from coterie.cli.options import complete_run, daemon_options, get_client, reject_empty, single_option
from coterie.system.locations import get_large_temporary_dir
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.client.calls.client import Client
    from coterie.features.exec.changes.target import ChangeTarget
    from coterie.features.exec.local.done_file import DoneFile

_PATH: Final = click.Path(path_type=Path)
_failed_option = single_option(
    "--failed",
    type=click.Path(dir_okay=False, writable=True, path_type=Path),
    metavar="FILE",
    help="Write the items that did not succeed.",
)
_done_option = single_option(
    "--done", type=_PATH, metavar="FILE", help="Record the delivered items there, and skip those that it has."
)
_force_option = click.option("--force", is_flag=True, help="Replace local files that the command has not seen.")
_apply_option = click.option("--apply", is_flag=True, help="Apply what the command changes to your working tree.")
_branch_option = single_option("--branch", metavar="PREFIX", help="Commit each item's change to the branch PREFIX/N.")
_unordered_option = click.option("--unordered", is_flag=True, help="Print the items' output as they finish.")


def _parse_quantity(context: click.Context, parameter: click.Parameter, text: str | None) -> float | None:
    if text is None:
        return None
    from coterie.formats.quantities import parse_duration_s, parse_rate  # slow to import

    try:
        value = parse_rate(text) if parameter.name in ("rate", "host_rate") else parse_duration_s(text)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None
    if value <= 0:
        raise click.BadParameter("must be greater than 0")
    return value


_OPTIONS_BY_TASK: Final = {
    "Items": ("each", "each_row", "each_file", "each_chunk", "chunk_size", "max_items"),
    "Trials": ("first", "dry_run"),
    "Files": ("outputs", "discard", "include", "exclude", "stdin", "batch_size", "force"),
    "Changes to the project": ("apply", "branch", "no_history"),
    "Packages and variables": ("requirements", "setup", "no_cache", "env", "env_file"),
    "Secrets": ("secret", "secret_file", "reveal_secret"),
    "Machines and speed": ("on", "jobs", "rate", "host_rate"),
    "Failures": ("retries", "timeout", "max_failures", "failed", "resume"),
    "Long and repeated runs": ("done", "stale", "detach", "state", "name", "cron"),
}


class _ExecCommand(click.Command):
    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        records = {option.name: record for option in self.get_params(ctx) if (record := option.get_help_record(ctx))}
        groups = {title: [records.pop(name) for name in names] for title, names in _OPTIONS_BY_TASK.items()}
        with formatter.section("Options"):  # programs that read the help look for this heading
            for title, rows in (*groups.items(), ("Other", list(records.values()))):
                formatter.write_paragraph()
                formatter.write_text(title.upper())
                formatter.write_dl(rows)


@click.command(
    "exec",
    cls=_ExecCommand,
    context_settings={"allow_interspersed_args": False},
    epilog="Example:  coterie exec --each urls.txt -- python3 scrape.py {}",
)
@daemon_options
@click.option(
    "--each",
    type=_PATH,
    multiple=True,
    metavar="FILE",
    help="Run once for each line. - is standard input. Repeat it for every combination.",
)
@single_option("--each-row", type=_PATH, metavar="FILE", help="Run once for each row of CSV, TSV or JSON Lines.")
@single_option("--each-chunk", type=_PATH, metavar="FILE", help="Run once for each part, as its standard input.")
@single_option("--chunk-size", metavar="SIZE", help="Lines in a part, or bytes with a unit.  [default: 1MiB]")
@click.option("--each-file", multiple=True, metavar="PATTERN", help="Run once for each file that matches. Quote it.")
@_done_option
@single_option(
    "--stale", type=click.Choice(["redo", "keep"]), help="Run the items with stale results again, or accept those."
)
@single_option("--first", type=click.IntRange(1), metavar="N", help="Run only the first N items that are due.")
@click.option("--dry-run", is_flag=True, help="Show the first commands, and what is due. Start nothing.")
@single_option(
    "--max-items",
    type=click.IntRange(1, 5_000_000),
    metavar="N",
    help="Stop a list that grows through $COTERIE_ADD.  [default: 100,000 more than it has]",
)
@click.option("--on", multiple=True, metavar="LABEL", help="A label that the machine must have, or its name.")
@click.option("--output", "outputs", multiple=True, metavar="DIR", help="Bring back what the command writes there.")
@_apply_option
@_branch_option
@click.option("--no-history", is_flag=True, help="Send only HEAD, without its ancestors and the excluded files.")
@click.option("--discard", multiple=True, metavar="PATTERN", help="Drop these files if the command writes them.")
@click.option("--include", multiple=True, metavar="PATTERN", help="Also send these files, which Git ignores.")
@click.option("--exclude", multiple=True, metavar="PATTERN", help="Keep these files here, as in .gitignore.")
@click.option("--stdin", is_flag=True, help="Send standard input to the command.")
@single_option("--state", metavar="DIR", help="Save this directory to continue from. Without --name, it comes back.")
@single_option("--name", metavar="NAME", help="Name the run, and pass its --state to the next one.")
@click.option("--take-over", is_flag=True, help="Take --name from another project, and keep its data.")
@single_option("--cron", metavar="SCHEDULE", help="Run it on this schedule, in UTC. Needs --name.")
@single_option(
    "--requirements",
    type=_PATH,
    metavar="PATH",
    help="Install the packages of a requirements or lock file, a pyproject.toml, a script or a virtual environment.",
)
@click.option("--no-cache", is_flag=True, help="Start with an empty ~/.cache, and do not keep it.")
@single_option("--setup", metavar="COMMAND", help="A shell command that runs first, once on each machine.")
@click.option("--env", multiple=True, metavar="K[=V]", help="Set a variable. Every machine can read it.")
@click.option(
    "--secret", multiple=True, metavar="NAME", help="Set a masked variable, from your environment or `coterie secret`."
)
@click.option("--env-file", type=_PATH, multiple=True, metavar="FILE", help="Variables as NAME=value lines.")
@click.option("--secret-file", type=_PATH, multiple=True, metavar="FILE", help="Secrets as NAME=value lines.")
@click.option(
    "--reveal-secret", multiple=True, metavar="NAME", help="Let results contain this secret, for every machine to read."
)
@single_option(
    "-j", "--jobs", type=click.IntRange(1), metavar="N", help="Items at a time, in total.  [default: one for each slot]"
)
@single_option("--rate", callback=_parse_quantity, metavar="RATE", help="Starts in total, such as 10/s or 100/m.")
@single_option("--host-rate", callback=_parse_quantity, metavar="RATE", help="Starts for the host of each URL.")
@single_option(
    "--batch-size", type=click.IntRange(1), metavar="N", help="Let N items in a row share the --output directory."
)
@single_option(
    "--max-failures", metavar="N", help="Succeed with this many failed items, such as 10 or 2%. The next stops the run."
)
@single_option("--retries", type=click.IntRange(0, 100), default=0, metavar="N", help="Try again after a failure.")
@single_option(
    "--timeout", callback=_parse_quantity, metavar="TIME", help="Limit each try, such as 30s.  [default: none]"
)
@click.option("--detach", is_flag=True, help="Print the run's ID, and do not wait.")
@single_option("--resume", metavar="RUN", help="Wait for a run or retry its failures, and deliver its output.")
@_failed_option
@_force_option
@_unordered_option
@click.argument("arguments", nargs=-1, metavar="-- COMMAND...")
@click.pass_context
def exec_command(
    context: click.Context,
    /,
    socket: Path | None,
    as_json: bool,
    detach: bool,
    resume: str | None,
    failed: Path | None,
    force: bool,
    unordered: bool,
    **values: Any,
) -> None:
    """Run a command on your machines, once or for each item.

    The command runs in a copy of the current directory. The output of items is printed as it arrives, in the order of
    the list. With --json, each item gets a record instead. Ctrl-C cancels the run.

    {} stands for the item, {.} for the item without its extension, {/} for its base name, {/.} for both, {//} for its
    directory and {#} for its number. {name} and {1} stand for a column of a row, or for one of several lists. Without
    any of these, the item is the last argument. No shell reads it.
    """
    from coterie.features.exec.local.records import Destination
    from coterie.features.exec.options import Options
    from coterie.features.exec.receive.outcome import DeliveryOptions
    from coterie.features.exec.session.new_run import start
    from coterie.features.exec.session.resumed_run import resume_run
    from coterie.features.exec.session.session import Session

    options = Options.parse({**values, "failed": failed, "force": force, "is_detached": detach})
    if resume is None:
        options.check()
    elif any(value for name, value in values.items() if name not in ("outputs", "apply", "branch", "done")):
        raise UserError("--resume keeps the run's command and options", "to change them, use --failed and a new --each")
    if failed is not None and options.each_chunk:
        raise UserError("--failed cannot list the parts of --each-chunk", "omit it, and retry them with --resume")
    is_waiting = not detach and not options.cron
    _check_delivery(failed, unordered, is_waiting=is_waiting)
    destination = Destination(os.getcwd(), options.outputs)
    change_target = _find_change_target(options.branch, apply=options.apply)
    delivery = DeliveryOptions(destination, force, failed, unordered, as_json and is_waiting, change_target)
    _require_distinct(options.done, failed)
    is_delivering = is_waiting and not options.dry_run
    with _open_scratch() as scratch, _open_done(options.done, is_read_only=options.dry_run) as done:
        session = Session(_get_client(socket), replace(delivery, done=done), scratch, detach, as_json)
        with session.keep_output(is_partial=options.first is not None) if is_delivering else nullcontext():
            code = start(session, options) if resume is None else resume_run(session, resume)
    context.exit(code)


@click.command("output", epilog="Example:  coterie output prices > prices.jsonl")
@daemon_options
@click.option("--follow", "-f", is_flag=True, help="Wait for a run that has not finished, and show its log.")
@click.option(
    "--output", "outputs", multiple=True, metavar="DIR", help="Write this --output directory of the run here."
)
@_apply_option
@_branch_option
@single_option(
    "--left",
    type=click.Path(file_okay=False, path_type=Path),
    metavar="DIR",
    help="Only fetch left files and withheld results, with a directory for each item.",
)
@click.option("--no-files", is_flag=True, help="Only print. Write no files, and deliver no changes.")
@click.option("--new", is_flag=True, help="Read the finished runs of a name that --new has not delivered here.")
@click.option("--skip", multiple=True, metavar="RUN", help="With --new, give up on this run's results.")
@single_option("--since", callback=_parse_quantity, metavar="TIME", help="Read all runs of a name in this time: 7d.")
@_done_option
@_failed_option
@_force_option
@_unordered_option
@click.argument("target", required=False, metavar="[RUN|NAME]", callback=reject_empty, shell_complete=complete_run)
@click.pass_context
def output_command(
    context: click.Context,
    /,
    socket: Path | None,
    as_json: bool,
    follow: bool,
    outputs: tuple[str, ...],
    apply: bool,
    branch: str | None,
    left: Path | None,
    no_files: bool,
    new: bool,
    skip: tuple[str, ...],
    since: float | None,
    done: Path | None,
    failed: Path | None,
    force: bool,
    unordered: bool,
    target: str | None,
) -> None:
    """Print a command's output, and write its files.

    Reads a run of `coterie exec`, by default this machine's newest, and never starts or cancels a job. Exits with the
    command's code, or with 75 if the run has not finished. Of a list, it then delivers the items that have. With
    --json, each item gets a record with its machine, tries, time, exit code and output.
    """
    from coterie.features.exec.local.records import Destination
    from coterie.features.exec.options import parse_outputs
    from coterie.features.exec.receive.outcome import DeliveryOptions
    from coterie.features.exec.session import stored_output
    from coterie.features.exec.session.session import Session

    _check_delivery(failed, unordered, is_waiting=True)
    destination = Destination(os.getcwd(), parse_outputs(outputs))
    change_target = _find_change_target(branch, apply=apply)
    if no_files and (outputs or change_target or done):
        raise UserError("--no-files cannot be combined with --output, --apply, --branch or --done", "omit one")
    if left is not None and any((follow, outputs, change_target, no_files, since, done, failed, unordered, as_json)):
        raise UserError("--left can be combined only with --force", "get the rest of the run with a second command")
    if since is not None and (target is None or failed is not None):
        raise UserError("--since needs a name, and cannot be used with --failed", "for example: prices --since 7d")
    if new and (target is None or any((left, no_files, since, failed))):
        problem = "--new needs a name, and cannot be used with --left, --no-files, --since or --failed"
        raise UserError(problem, "for example: coterie output prices --new")
    if skip and not new:
        raise UserError("--skip applies to --new", "add that, or omit it")
    delivery = DeliveryOptions(destination, force, failed, unordered, as_json, change_target, writes_files=not no_files)
    _require_distinct(done, failed)
    with _open_scratch() as scratch, _open_done(done) as done_file:
        delivery = replace(delivery, done=done_file, is_reading=True)
        session = Session(_get_client(socket), delivery, scratch)
        with session.keep_output():
            if left is not None:
                code = stored_output.fetch_left(session, target, left)
            elif new and target:
                code = stored_output.read_undelivered(session, target, skip, follow=follow)
            elif since and target:
                code = stored_output.read_recent(session, target, since, follow=follow)
            else:
                code = stored_output.read_run(session, target, follow=follow)
    context.exit(code)


@contextmanager
def _open_scratch() -> Generator[Path]:
    """Yield a temporary directory, and explain the block's errors about files."""
    try:
        with TemporaryDirectory(prefix="coterie-", dir=get_large_temporary_dir()) as scratch:
            yield Path(scratch)
    except BrokenPipeError:
        raise
    except OSError as error:
        raise UserError(f"cannot use {error.filename or 'a file'}: {error.strerror}") from None


def _require_distinct(done: Path | None, failed: Path | None) -> None:
    if done is not None and failed is not None and done.resolve() == failed.resolve():
        raise UserError(f"--failed would overwrite the record {done}", "name another file")


def _open_done(path: Path | None, *, is_read_only: bool = False) -> "AbstractContextManager[DoneFile | None]":
    if path is None:
        return nullcontext()
    from coterie.features.exec.local.done_file import DoneFile

    return DoneFile.open(path, is_read_only=is_read_only)


def _find_change_target(branch: str | None, *, apply: bool) -> "ChangeTarget | None":
    if branch is None and not apply:
        return None
    if branch is not None and apply:
        raise UserError("--apply and --branch cannot be combined", "use --branch, and merge the branches that you want")
    from coterie.features.exec.changes.target import ChangeTarget

    return ChangeTarget.find(branch)


def _check_delivery(failed: Path | None, unordered: bool, *, is_waiting: bool) -> None:
    if unordered and not is_waiting:
        raise UserError("--unordered applies to the output of the run", "use it later, with `coterie output`")
    if failed is not None and not is_waiting:
        raise UserError("--failed needs the end of the run", "use it later, with `coterie output`")
    if failed is not None and not failed.parent.is_dir():
        raise UserError(f"the directory {failed.parent} does not exist", "create it, or change --failed")


def _get_client(socket: Path | None) -> "Client":
    from coterie.cli.render.output import print_message
    from coterie.client.calls.waiting_client import WaitingClient

    client = get_client(socket)
    client.require_run_kinds("this command")  # a daemon that is not running now is not worth waiting for
    return WaitingClient(client, print_message)
