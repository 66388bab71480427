"""`coterie testnet`: a coterie of several daemons on this machine."""

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import WorkflowPath, json_option, resolve_workflow_path, single_option
from coterie.cli.render.formatting import format_count, shorten_digest, shorten_peer_id
from coterie.cli.render.output import colorize, print_json, print_message, print_success, print_table, print_text
from coterie.client.calls.client import Document

PEERS_MAX = 64
EXIT_DEAD = 1
EXIT_INTERRUPTED = 130

peers_option = click.option(
    "--peers", default=3, show_default=True, type=click.IntRange(1, PEERS_MAX), help="Number of machines."
)
dir_option = click.option(
    "--dir",
    "directory",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="Testnet directory  [default: in your state directory]",
)
slots_option = click.option("--slots", type=click.IntRange(0, 1024), help="Concurrent tasks per machine  [default: 2]")
lease_option = click.option("--lease", "lease_s", type=float, metavar="SECONDS", help="Lease duration  [default: 3]")


@click.group("testnet", cls=CommandGroup)
def testnet() -> None:
    """Run a test coterie of several daemons on this machine.

    The daemons listen only on the loopback interface.
    """


@testnet.command("up", epilog="Example:  coterie testnet up --peers 3")
@json_option
@peers_option
@dir_option
@slots_option
@lease_option
def up(as_json: bool, peers: int, directory: Path | None, slots: int | None, lease_s: float | None) -> None:
    """Start the daemons, form a coterie, and wait until they are in sync."""
    from coterie.app.testnet import lifecycle, state
    from coterie.cli.admin.detach import report_start
    from coterie.client.calls.client import Client

    started = lifecycle.start(
        directory or state.get_default_dir(), peers, _build_overrides(slots, lease_s), print_message
    )
    print_success("the testnet is up")
    document = lifecycle.describe(started)
    _print_testnet(document, as_json)
    first = started.peers[0]
    report_start(Client(Path(first.socket)), first.pid)
    _suggest_socket(document["peers"])


@testnet.command("status", epilog="Example:  coterie testnet status --json | jq -r '.peers[].digest'")
@json_option
@dir_option
@click.pass_context
def status(context: click.Context, /, as_json: bool, directory: Path | None) -> None:
    """List the testnet's machines.

    Exits with 1 if any of them is dead.
    """
    from coterie.app.testnet import lifecycle, state

    document = lifecycle.describe(state.load_state(directory or state.get_default_dir()))
    is_for_person = sys.stdout.isatty() and not as_json
    if is_for_person:
        print_text(_summarize(document["peers"]))
    _print_testnet(document, as_json)
    if is_for_person:
        _suggest_socket(document["peers"])
    context.exit(0 if all(peer["alive"] for peer in document["peers"]) else EXIT_DEAD)


@testnet.command("down", epilog="Example:  coterie testnet down")
@json_option
@dir_option
def down(as_json: bool, directory: Path | None) -> None:
    """Stop the testnet's daemons and delete its files."""
    from coterie.app.testnet import lifecycle, state

    stopped, killed = lifecycle.stop(directory or state.get_default_dir())
    if as_json:
        names = [peer.name for peer in stopped.peers]
        print_json(
            {"schema": "coterie.testnet-down/1", "dir": str(stopped.dir), "stopped": names, "killed": list(killed)}
        )
        return
    print_success(f"stopped {format_count(len(stopped.peers), 'machine')} in {stopped.dir}")
    if killed:
        print_message(f"{colorize('warning:', 'yellow')} killed after failing to stop: {', '.join(killed)}")


@testnet.command("run", epilog="Example:  coterie testnet run ci.yml --peers 3 --json | tail -1 | jq .jobs")
@json_option
@click.argument("file", required=False, type=WorkflowPath())
@peers_option
@dir_option
@slots_option
@lease_option
@click.option("--input", "inputs", multiple=True, metavar="K=V", help="Set a workflow_dispatch input (repeatable).")
@single_option("--event", help="Triggering event.")
@click.pass_context
def run(context: click.Context, /, as_json: bool, file: Path | None, **options: Any) -> None:
    """Run the workflow FILE on a testnet and wait for it to finish.

    The exit code reflects the run's result. If FILE is a directory (default: .github/workflows), every workflow in it
    that --event triggers is run (default: push).

    Uses the running testnet if there is one. Otherwise, starts a temporary one.
    """
    from coterie.app.testnet import lifecycle, state
    from coterie.cli.workflow.file import read_workflow
    from coterie.cli.workflow.git_facts import read_git_facts

    directory: Path = options["directory"] or state.get_default_dir()
    inputs, event, path = options["inputs"], options["event"], resolve_workflow_path(file)
    files: list[Path] = []

    def check(workflow_file: Path) -> int:
        read_workflow(workflow_file, event, {}, False, read_git_facts(workflow_file.absolute().parent))
        files.append(workflow_file)
        return 0

    if path.is_dir():
        from coterie.cli.workflow.directory import PUSH, process_triggered_workflows

        event = event or PUSH
        code = process_triggered_workflows(path, event, None, check, as_json)
    else:
        code = check(path)
    is_temporary = bool(files) and not (directory / state.STATE_FILE).exists()
    if is_temporary:
        lifecycle.start(
            directory, options["peers"], _build_overrides(options["slots"], options["lease_s"]), print_message
        )
    try:
        for workflow_file in files:
            client = lifecycle.find_live_client(state.load_state(directory))
            code = max(code, _run(client, workflow_file, inputs, event, as_json))
    finally:
        if is_temporary:
            lifecycle.stop(directory)
    context.exit(code)


def _run(client: Any, file: Path, inputs: tuple[str, ...], event: str | None, as_json: bool) -> int:
    from coterie.cli.runs.watch import show_run
    from coterie.cli.workflow.submission import submit_file

    submitted = submit_file(client, file, inputs=inputs, event=event)
    return show_run(client, submitted["run"], as_json, final_only=True)


def _build_overrides(slots: int | None, lease_s: float | None) -> dict[str, object]:
    overrides = {"slots": slots, "lease_s": lease_s}
    return {name: value for name, value in overrides.items() if value is not None}


def _print_testnet(document: Document, as_json: bool) -> None:
    if as_json:
        print_json(document)
        return
    headings = ["name", "peer ID", "pid", "state", "connected", "digest", "socket"]
    if sys.stdout.isatty():
        headings.remove("socket")  # each path would need a row of its own
    print_table(headings, [_format_row(peer)[: len(headings)] for peer in document["peers"]])


def _summarize(peers: Sequence[Document]) -> str:
    digests = [peer["digest"] for peer in peers if peer["digest"] is not None]
    summary = f"{len(digests)} of {format_count(len(peers), 'machine')} running"
    if len(digests) < 2:
        return summary
    if len(set(digests)) == 1:
        return f"{summary}, with the same clock"
    return f"{summary}, whose clocks differ at the moment"


def _suggest_socket(peers: Sequence[Document]) -> None:
    if sockets := [peer["socket"] for peer in peers if peer["alive"]]:
        print_message(f"to use it: export COTERIE_SOCKET={sockets[0]}")


def _format_row(peer: Document) -> list[str]:
    if not peer["alive"]:
        state = colorize("dead", "red")
    else:
        state = colorize("unresponsive", "yellow") if peer["digest"] is None else colorize("alive", "green")
    return [
        peer["name"],
        shorten_peer_id(peer["peer"]),
        str(peer["pid"]),
        state,
        "" if peer["connected"] is None else str(peer["connected"]),
        shorten_digest(peer["digest"] or ""),
        peer["socket"],
    ]
