"""`coterie clock` and `coterie store`: inspect this peer's Merkle clock and verify its stored events."""

from pathlib import Path

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import daemon_options, get_client
from coterie.cli.render.event_graph import EventGraph
from coterie.cli.render.formatting import (
    PARTIAL_HISTORY,
    format_clock_time,
    format_count,
    map_peer_names,
    shorten_digest,
)
from coterie.cli.render.output import colorize, print_fields, print_json, print_message, print_table, print_text
from coterie.cli.render.terminal_text import flatten_line
from coterie.client.calls.client import Client
from coterie.formats.documents import ClockDocument, ClockLogDocument, VerifyDocument
from coterie.formats.humanize import format_binary_size

VERIFY_TIMEOUT_S = 1800.0  # verifies every stored event
EXIT_DAMAGED = 1
EVENT_CHARS_SHOWN = 6
"""They are taken from the end, because all CIDs start alike."""


@click.command("clock", epilog="Example:  coterie clock --json | jq -r .digest")
@daemon_options
@click.option("--log", "shows_log", is_flag=True, help="Show the newest events as a graph, with authors and parents.")
@click.option("-n", "--limit", default=30, show_default=True, type=click.IntRange(1), help="Events for --log.")
def clock(socket: Path | None, as_json: bool, shows_log: bool, limit: int) -> None:
    """Show this machine's Merkle clock: heads, frontier, digest and event count.

    Two machines with the same digest have identical state. Digests can differ while one still has older runs, as is
    usual in a machine's first week.
    """
    client = get_client(socket)
    if shows_log:
        _print_log(client, limit, as_json)
        return
    document = client.clock()
    if as_json:
        print_json(document)
        return
    print_fields(
        {
            "coterie": document["coterie"],
            "digest": document["digest"],
            "events": f"{document['events']:,}" + (f" and {document['pending']:,} pending" * bool(document["pending"])),
            "size": format_binary_size(document["bytes"]),
            "history": format_history(document),
            "heads": f"\n{'':11}".join(document["heads"]),
        }
    )
    names = map_peer_names(client.members())
    rows = [[names.get(author, author), str(seq), cid] for author, (seq, cid) in sorted(document["frontier"].items())]
    print()
    print_table(["author", "seq", "last event"], rows)


def _print_log(client: Client, limit: int, as_json: bool) -> None:
    document: ClockLogDocument = client.get("/v1/clock/events", limit=limit)
    if as_json:
        print_json(document)
        return
    names = map_peer_names(client.members())
    graph = EventGraph()
    rows = [
        [
            graph.draw(event["cid"], event["parents"]),
            colorize(event["cid"][-EVENT_CHARS_SHOWN:], "yellow"),
            " ".join(parent[-EVENT_CHARS_SHOWN:] for parent in event["parents"]),
            format_clock_time(event["at"]),
            names.get(event["author"], event["author"]),
            ", ".join(event["ops"]) or ("merge" if len(event["parents"]) > 1 else "nothing"),
        ]
        for event in document["events"]
    ]
    print_table(["", "event", "parents", "time", "author", "records"], rows)


def format_history(clock: ClockDocument) -> str:
    """Describe how far back the run history goes, and what blocks further pruning."""
    until = clock["forgotten_until"]
    blocker = clock["held_up_by"]
    if clock["is_excerpt"]:
        return PARTIAL_HISTORY
    extent = f"runs since {until[:10]}" if until else "all runs"
    return f"{extent}; pruning is blocked: {flatten_line(blocker)}" if blocker else extent


@click.group("store", cls=CommandGroup)
def store() -> None:
    """Verify the events stored on this machine."""


@store.command("verify", epilog="Example:  coterie store verify && echo ok")
@daemon_options
@click.pass_context
def verify(context: click.Context, socket: Path | None, as_json: bool) -> None:
    """Verify every stored event, blob and job state, rebuild the derived state, and compare digests.

    A damaged blob or state is deleted, and fetched again if another machine has it. Exits with 1 if a problem is found.
    """
    document: VerifyDocument = get_client(socket).post("/v1/store/verify", timeout_s=VERIFY_TIMEOUT_S)
    problems: list[str] = document["problems"]
    if as_json:
        print_json(document)
    elif not problems:
        events = format_count(document["events"], "event")
        print_text(f"{colorize('✓', 'green')} {events}, all valid; digest {shorten_digest(document['rebuilt_digest'])}")
        if blobs := document["blobs"]:
            print_text(f"{colorize('✓', 'green')} {format_count(blobs, 'blob')}, all intact")
        if states := document["states"]:
            print_text(f"{colorize('✓', 'green')} {format_count(states, 'state')}, all intact")
    else:
        for problem in problems:
            print_text(f"{colorize('✗', 'red')} {problem}")
        damaged_blobs = document["damaged_blobs"]
        hint = "check the disk with `dmesg`"
        if len(problems) > damaged_blobs + document["damaged_states"]:
            hint = "stop the daemon and restore coterie.db, or rejoin and sync from other machines"
        elif damaged_blobs:
            hint += "; to recreate a deleted blob, submit or rerun its workflow"
        print_message(f"{colorize('hint:', 'cyan')} {hint}")
    context.exit(EXIT_DAMAGED if problems else 0)
