"""The command `coterie`: finds the subcommand, and turns every error into one line, a hint and an exit code."""

import gc
import os
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NoReturn, cast

import click

from coterie.cli.render.output import print_error
from coterie.cli.render.terminal_text import take_all_text
from coterie.cli.root_group import RootGroup
from coterie_protocols.errors import UserError

EXIT_INTERRUPTED = 130
EXIT_BROKEN_PIPE = 141
EXIT_OUR_BUG = 70  # EX_SOFTWARE of sysexits.h
GARBAGE_COLLECTED_AT = 100_000
"""New objects in containers; Python's own 700 are for machines with less memory."""

COMMANDS = {
    "Workflows": {
        "workflow": (
            "coterie.cli.workflow.group:workflow",
            "Run workflows here or on the coterie, and look at their runs.",
        ),
        "act": ("coterie.cli.act.command:act", "Run the workflows that EVENT starts, with the options of act."),
        "task": (
            "coterie.cli.cluster.task:task",
            "Submit tasks for programs of your own, and take them on any machine.",
        ),
        "secret": ("coterie.cli.cluster.secrets:secret", "Set, list and remove the secrets of runs."),
        "variable": (
            "coterie.cli.cluster.secrets:variable",
            "Set, list and remove variables: the `vars` context of runs.",
        ),
        "environment": (
            "coterie.cli.cluster.environment:environment",
            "Set which branches may use an `environment`, and who approves its jobs.",
        ),
        "blob": ("coterie.cli.cluster.blob:blob", "Get and add files by their CIDs."),
        "repository": (
            "coterie.cli.forge.repository:repository",
            "Watch git directories, and run the workflows of each pushed commit.",
        ),
        "github": (
            "coterie.cli.forge.group:github",
            "Run tagged workflows of repositories on GitHub, Gitea and Forgejo.",
        ),
        "mcp": ("coterie.agents.command:mcp", "Let an agent run workflows and read their results."),
    },
    "This machine and its coterie": {
        "init": ("coterie.cli.cluster.init:init", "Make this machine's key and found a coterie."),
        "join": ("coterie.cli.cluster.init:join", "Join a coterie with a token from `coterie invite`."),
        "up": ("coterie.cli.admin.up:up", "Run the daemon in the foreground."),
        "down": ("coterie.cli.admin.up:down", "Stop the daemon cleanly."),
        "status": ("coterie.cli.cluster.status:status", "Show this daemon on one screen."),
        "top": ("coterie.cli.cluster.top:top", "Show the machines, what runs and what waits, live."),
        "dashboard": (
            "coterie.cli.cluster.dashboard:dashboard",
            "Open a page with what runs where, what failed and on which line, and why jobs wait.",
        ),
        "invite": ("coterie.cli.cluster.peer:invite", "Print a token with which another machine can join."),
        "peer": (
            "coterie.cli.cluster.peer:peer",
            "List the members of the coterie, remove them, and change their roles.",
        ),
        "recovery": ("coterie.cli.cluster.peer:recovery", "Make a key for the day when all admins are lost."),
        "leave": ("coterie.cli.cluster.membership:leave", "Leave the coterie with this machine."),
        "disk": ("coterie.cli.admin.disk:disk", "Show who takes how much of this machine's disk, and make room."),
        "policy": (
            "coterie.cli.admin.policy:policy",
            "Check which jobs this machine allows, and show whose jobs it ran.",
        ),
        "notify": ("coterie.cli.admin.notify:notify", "Show who hears when workflows fail, and send a test message."),
        "service": ("coterie.cli.admin.service:service", "Install the daemon as a systemd service, or remove it."),
        "config": ("coterie.cli.admin.config:config", "Print every setting with its default."),
        "backup": ("coterie.cli.admin.backup:backup", "Write this machine's key, clock and files to an archive."),
        "restore": ("coterie.cli.admin.backup:restore", "Restore this machine from an archive of `coterie backup`."),
    },
    "Diagnosis and trials": {
        "network": ("coterie.cli.cluster.network:network", "Show whether other machines can reach this one."),
        "bootstrap": (
            "coterie.cli.cluster.network:bootstrap",
            "Look for other members now, or show earlier attempts.",
        ),
        "doctor": ("coterie.cli.admin.doctor:doctor", "Check this machine: settings, data, disk, daemon, tools."),
        "testnet": ("coterie.cli.admin.testnet:testnet", "Run several daemons on this machine, to try things out."),
        "clock": (
            "coterie.cli.cluster.clock:clock",
            "Show the Merkle clock of this peer: heads, frontier, digest, number of events.",
        ),
        "store": ("coterie.cli.cluster.clock:store", "Check the events that this machine stores."),
        "completion": (
            "coterie.cli.main:completion",
            "Print a script that completes commands, options and run ids.",
        ),
    },
    "From earlier tools": {
        "p2p": (
            "coterie.p2p.commands:p2p",
            "Submit and follow workflows by the commands of earlier peer-to-peer tools.",
        ),
        "p2p-workflow": (
            "coterie.p2p.worker_commands:p2p_workflow",
            "Hand tasks to workers, by the commands of earlier peer-to-peer tools.",
        ),
    },
}

SHORT = {
    "run, logs, list, ps, watch, cancel": "`workflow` can be left out; ps is list.",
    "start, stop": "The same as up and down.",
}

EPILOG = """\b
First steps:
  coterie run ci.yml            run a GitHub Actions workflow right here
  coterie init && coterie up    found a coterie, and start its first daemon
  coterie invite                then `coterie join TOKEN` on another machine
  coterie submit ci.yml         run it on whichever machine is free

\b
Exit codes: 0 done, 1 the run failed, 2 usage, 4 not allowed, 5 not found,
65 invalid workflow, 69 no daemon, 75 try later, 130 interrupted.
"""


@click.group(
    "coterie",
    cls=RootGroup,
    where=COMMANDS,
    short=SHORT,
    epilog=EPILOG,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.version_option(None, "-V", "--version", package_name="coterie", message="%(prog)s %(version)s")
@click.option(
    "--socket",
    type=click.Path(path_type=Path),
    metavar="PATH",
    help="Control socket of the daemon  [default: COTERIE_SOCKET, else that of the user's or the system's service]",
)
def coterie(socket: Path | None) -> None:
    """Run workflows on machines that trust each other, with no server in the middle."""


@click.command("completion", epilog='Example:  eval "$(coterie completion bash)"')
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: click.Context, shell: str) -> None:
    """Print a script that completes commands, options and run ids. Add it to the start-up file of your shell."""
    from click.shell_completion import get_completion_class

    kind = get_completion_class(shell)
    if kind is None:
        raise UserError(f"no completion for {shell}")
    print(kind(context.find_root().command, {}, "coterie", "_COTERIE_COMPLETE").source())


def main(arguments: Sequence[str] | None = None) -> NoReturn:
    """Runs one command and exits with its code."""
    gc.set_threshold(GARBAGE_COLLECTED_AT)  # most commands end before there is any worth looking for
    for stream in (sys.stdout, sys.stderr):
        take_all_text(stream)
    arguments = sys.argv[1:] if arguments is None else arguments
    code = run_command(lambda: coterie.main(list(arguments), "coterie", standalone_mode=False), "--json" in arguments)
    code = _flush() or code
    gc.freeze()  # or the interpreter would look for garbage among all that there is, before it ends
    sys.exit(code)


def run_command(command: Callable[[], object], as_json: bool) -> int:
    """Calls `command` and returns its exit code; errors of the user's are told on stderr, bugs with a traceback."""
    try:
        result = command()
    except UserError as error:
        print_error(error, as_json)
        return error.exit_code
    except click.exceptions.NoArgsIsHelpError as error:
        print(error.format_message(), file=sys.stderr)  # who types `coterie` alone asks what there is
        return error.exit_code
    except click.ClickException as error:
        print_error(_as_user_error(error), as_json)
        return error.exit_code
    except (KeyboardInterrupt, click.Abort):
        print("interrupted", file=sys.stderr)
        return EXIT_INTERRUPTED
    except BrokenPipeError:
        return _silence_stdout()
    except Exception as error:  # noqa: BLE001 - the last resort of the process: reported in full, with its own exit code
        if isinstance(error, ExceptionGroup) and _are_broken_pipes(cast("ExceptionGroup[Exception]", error)):
            return _silence_stdout()
        from coterie.system.blame import told_to_user

        if told := told_to_user(error):
            print_error(told, as_json)
            return told.exit_code
        import traceback

        traceback.print_exc()
        print("error: this is a bug in Coterie; please report the lines above", file=sys.stderr)
        return EXIT_OUR_BUG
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
    # The reader (`| head`) has gone: point stdout elsewhere, so that the interpreter's own flush at exit is quiet.
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    return EXIT_BROKEN_PIPE
