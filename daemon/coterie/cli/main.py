"""The `coterie` entry point: dispatch to a subcommand, and turn errors into a message, a hint and an exit code."""

import gc
import os
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NoReturn, cast

import click

from coterie.cli.render.output import print_error
from coterie.cli.render.terminal_text import install_encoding_fallback
from coterie.cli.root_group import RootGroup
from coterie.system.installation import require_posix
from coterie_protocols.errors import UserError

EXIT_INTERRUPTED = 130
EXIT_BROKEN_PIPE = 141
EXIT_INTERNAL_ERROR = 70  # EX_SOFTWARE of sysexits.h
GC_THRESHOLD = 100_000
"""Container allocations between garbage collections. Higher than Python's default of 700, for speed."""

COMMANDS = {
    "Workflows": {
        "workflow": (
            "coterie.cli.workflow.group:workflow",
            "Run workflows locally or on the coterie, and inspect their runs.",
        ),
        "act": ("coterie.cli.act.command:act", "Run the workflows for EVENT with act's options, without Docker."),
        "task": (
            "coterie.cli.cluster.task:task",
            "Submit tasks to your own worker programs on any machine.",
        ),
        "secret": ("coterie.cli.cluster.secrets:secret", "Set, list and remove secrets."),
        "variable": (
            "coterie.cli.cluster.secrets:variable",
            "Set, list and remove variables (the `vars` context).",
        ),
        "environment": (
            "coterie.cli.cluster.environment:environment",
            "Manage branch and approval rules for deployment environments.",
        ),
        "blob": ("coterie.cli.cluster.blob:blob", "Store and fetch files by CID."),
        "repository": (
            "coterie.cli.forge.repository:repository",
            "Run the workflows of Git repositories automatically.",
        ),
        "github": (
            "coterie.cli.forge.group:github",
            "Run workflows and queued jobs from GitHub, Gitea and Forgejo.",
        ),
    },
    "This machine and its coterie": {
        "init": ("coterie.cli.cluster.init:init", "Create a coterie with this machine as its admin."),
        "join": ("coterie.cli.cluster.init:join", "Join a coterie with a token from `coterie invite`."),
        "up": ("coterie.cli.admin.up:up", "Run the daemon, in the foreground unless --detach is given."),
        "restart": ("coterie.cli.admin.up:restart", "Restart the daemon, to apply changed settings."),
        "down": ("coterie.cli.admin.up:down", "Stop the daemon gracefully."),
        "status": ("coterie.cli.cluster.status:status", "Show the status of the daemon."),
        "top": ("coterie.cli.cluster.top:top", "Show a live view of machines, running jobs and the queue."),
        "invite": ("coterie.cli.cluster.peer:invite", "Print a token that lets another machine join."),
        "peer": (
            "coterie.cli.cluster.peer:peer",
            "Add, list, drain and remove machines, and change their roles.",
        ),
        "voters": ("coterie.cli.cluster.voters:voters", "Show and choose the machines that make results final."),
        "recovery": (
            "coterie.cli.cluster.recovery:recovery",
            "Create a recovery key, and recover from the loss of admins or voters.",
        ),
        "leave": ("coterie.cli.cluster.membership:leave", "Remove this machine from the coterie."),
        "disk": ("coterie.cli.admin.disk:disk", "Show disk usage and free disk space."),
        "policy": (
            "coterie.cli.admin.policy:policy",
            "Check jobs against this machine's policy, and show the audit log.",
        ),
        "service": ("coterie.cli.admin.service:service", "Install or remove the daemon's systemd service."),
        "config": ("coterie.cli.admin.config:config", "Print or change settings."),
        "backup": ("coterie.cli.admin.backup:backup", "Back up this machine's key, clock and files to an archive."),
        "restore": ("coterie.cli.admin.backup:restore", "Restore this machine from a `coterie backup` archive."),
    },
    "Diagnostics and testing": {
        "network": ("coterie.cli.cluster.network:network", "Show whether other machines can reach this one."),
        "bootstrap": (
            "coterie.cli.cluster.network:bootstrap",
            "Run peer discovery now, or show past attempts.",
        ),
        "doctor": ("coterie.cli.admin.doctor:doctor", "Check this machine's settings, data, disk, daemon and tools."),
        "testnet": ("coterie.cli.admin.testnet:testnet", "Run a test coterie of several daemons on this machine."),
        "clock": (
            "coterie.cli.cluster.clock:clock",
            "Show this machine's Merkle clock: heads, frontier, digest and event count.",
        ),
        "store": ("coterie.cli.cluster.clock:store", "Verify the events stored on this machine."),
        "completion": (
            "coterie.cli.main:completion",
            "Print a shell completion script for commands, options and run IDs.",
        ),
    },
    "Compatibility with earlier tools": {
        "p2p": (
            "coterie.p2p.commands:p2p",
            "Submit and track workflows with the commands of earlier peer-to-peer tools.",
        ),
        "p2p-workflow": (
            "coterie.p2p.worker_commands:p2p_workflow",
            "Distribute tasks to workers with the commands of earlier peer-to-peer tools.",
        ),
    },
}

SHORTCUTS = {
    "approve, download, ps": "The word `workflow` is optional; ps means list.",
    "start, stop": "Aliases for up and down.",
}

EPILOG = """\b
Exit codes: 0 success, 1 run failed, 2 usage error, 4 not allowed,
5 not found, 65 invalid workflow, 69 no daemon, 73 files left by exec,
75 try later, 130 interrupted.
"""


@click.group(
    "coterie",
    cls=RootGroup,
    sections=COMMANDS,
    shortcuts=SHORTCUTS,
    epilog=EPILOG,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.version_option(None, "-V", "--version", package_name="coterie", message="%(prog)s %(version)s")
@click.option(
    "--socket",
    type=click.Path(path_type=Path),
    metavar="PATH",
    help="Control socket of the daemon, or ssh://HOST  [default: COTERIE_SOCKET, else the local daemon]",
)
def coterie(socket: Path | None) -> None:
    """Run commands and workflows on your own machines, with no server."""


@click.command("completion", epilog='Example:  eval "$(coterie completion bash)"')
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: click.Context, shell: str) -> None:
    """Print a shell completion script for commands, options and run IDs.

    Add it to your shell's startup file.
    """
    from click.shell_completion import get_completion_class

    completion_class = get_completion_class(shell)
    if completion_class is None:
        raise UserError(f"completion is not supported for {shell}")
    print(completion_class(context.find_root().command, {}, "coterie", "_COTERIE_COMPLETE").source())


def main(arguments: Sequence[str] | None = None) -> NoReturn:
    """Run one command and exit with its code."""
    gc.set_threshold(GC_THRESHOLD)  # most commands exit before a collection is worthwhile
    for stream in (sys.stdout, sys.stderr):
        install_encoding_fallback(stream)
    arguments = sys.argv[1:] if arguments is None else arguments
    code = run_command(lambda: _dispatch(arguments), "--json" in arguments)
    code = _flush() or code
    gc.freeze()  # skips the full collection at interpreter exit
    sys.exit(code)


def _dispatch(arguments: Sequence[str]) -> object:
    require_posix()
    return coterie.main(list(arguments), "coterie", standalone_mode=False)


def run_command(command: Callable[[], object], as_json: bool) -> int:
    """Call `command` and return its exit code. Print user errors to stderr, and bugs with a traceback."""
    try:
        result = command()
    except UserError as error:
        print_error(error, as_json)
        return error.exit_code
    except click.exceptions.NoArgsIsHelpError as error:
        print(error.format_message(), file=sys.stderr)  # a bare `coterie` prints the help
        return error.exit_code
    except click.ClickException as error:
        print_error(_as_user_error(error), as_json)
        return error.exit_code
    except (KeyboardInterrupt, click.Abort):
        print("interrupted", file=sys.stderr)
        return EXIT_INTERRUPTED
    except BrokenPipeError:
        return _silence_stdout()
    except Exception as error:  # noqa: BLE001 - last resort: print a traceback and use a distinct exit code
        if isinstance(error, ExceptionGroup) and _are_broken_pipes(cast("ExceptionGroup[Exception]", error)):
            return _silence_stdout()
        from coterie.system.exception_groups import find_reportable_error

        if user_error := find_reportable_error(error):
            print_error(user_error, as_json)
            return user_error.exit_code
        import traceback

        traceback.print_exc()
        print("error: this is a bug in Coterie; please report the lines above", file=sys.stderr)
        return EXIT_INTERNAL_ERROR
    return result if isinstance(result, int) else 0


def _are_broken_pipes(errors: "ExceptionGroup[Exception]") -> bool:
    return errors.split(BrokenPipeError)[1] is None


def _as_user_error(error: click.ClickException) -> UserError:
    context = error.ctx if isinstance(error, click.UsageError) else None
    hint = f"see `{context.command_path} --help`" if context else ""
    return UserError(error.format_message().rstrip("."), hint)


def _flush() -> int:
    try:
        sys.stdout.flush()
    except BrokenPipeError:
        return _silence_stdout()
    return 0


def _silence_stdout() -> int:
    # The reader (`| head`) has exited. Redirect stdout so that the interpreter's final flush does not fail.
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    return EXIT_BROKEN_PIPE
