"""`coterie clock` and `coterie store`: the Merkle clock of this peer, and its events on this disk."""

from pathlib import Path

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import client_of, daemon_options
from coterie.cli.render.formatting import NEWEST_RUNS, count, peer_names, short_digest
from coterie.cli.render.output import paint, print_fields, print_json, print_table, say, show
from coterie.cli.render.terminal_text import one_line
from coterie.formats.documents import ClockDocument
from coterie.sandbox.processes.limits import size_text

EXIT_DAMAGED = 1


@click.command("clock", epilog="Example:  coterie clock --json | jq -r .digest")
@daemon_options
def clock(socket: Path | None, as_json: bool) -> None:
    """Show the Merkle clock of this peer: heads, frontier, digest, number of events.

    Two peers with equal digests agree on everything. They may differ where one still has older runs, as a machine does
    in its first week.
    """
    client = client_of(socket)
    document = client.clock()
    if as_json:
        print_json(document)
        return
    print_fields(
        {
            "coterie": document["coterie"],
            "digest": document["digest"],
            "events": f"{document['events']:,}" + (f" and {document['pending']:,} pending" * bool(document["pending"])),
            "size": size_text(document["bytes"]),
            "history": history_told(document),
            "heads": f"\n{'':11}".join(document["heads"]),
        }
    )
    names = peer_names(client.members())
    rows = [[names.get(author, author), str(seq), cid] for author, (seq, cid) in sorted(document["frontier"].items())]
    print()
    print_table(["author", "seq", "last event"], rows)


def history_told(clock: ClockDocument) -> str:
    """Says how far back the runs in the clock go, and what keeps older ones there."""
    until, held_up_by = clock.get("forgotten_until"), clock.get("held_up_by")
    if clock.get("is_excerpt"):
        return NEWEST_RUNS
    told = f"runs since {until[:10]}" if until else "all runs"
    return f"{told}. No more of them go: {one_line(held_up_by)}" if held_up_by else told


@click.group("store", cls=CommandGroup)
def store() -> None:
    """Check the events that this machine stores."""


@store.command("verify", epilog="Example:  coterie store verify && echo sound")
@daemon_options
@click.pass_context
def verify(context: click.Context, socket: Path | None, as_json: bool) -> None:
    """Check every stored event again, rebuild the derived state from them and compare digests.

    Exits with 1 where something is wrong.
    """
    document = client_of(socket).verify()
    problems: list[str] = document["problems"]
    if as_json:
        print_json(document)
    elif not problems:
        events = count(document["events"], "event")
        show(f"{paint('✓', 'green')} {events}, all sound; digest {short_digest(document['rebuilt_digest'])}")
    else:
        for problem in problems:
            show(f"{paint('✗', 'red')} {problem}")
        say(f"{paint('hint:', 'cyan')} stop the daemon and restore coterie.db, or rejoin and fetch from the others")
    context.exit(EXIT_DAMAGED if problems else 0)
