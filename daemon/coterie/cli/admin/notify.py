"""`coterie notify`: who hears when workflows fail."""

from pathlib import Path
from typing import TYPE_CHECKING

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import client_of, daemon_options
from coterie.cli.render.formatting import age, peer_names, short_peer
from coterie.cli.render.output import folded, paint, print_json, print_table, say, show

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from coterie.formats.documents import AnswerDocument, PingDocument, TargetDocument

EXIT_NOT_SENT = 1
NOBODY = "nobody is told when workflows fail: see `coterie config notify`"


@click.group("notify", cls=CommandGroup, invoke_without_command=True)
@daemon_options
@click.pass_context
def notify(context: click.Context, /, socket: Path | None, as_json: bool) -> None:
    """Show who hears when workflows fail, and send a test message.

    The setting `notify` names them. Without a command this is `list`.
    """
    if context.invoked_subcommand is None:
        context.invoke(list_, socket=socket, as_json=as_json)


@notify.command("list", epilog="Example:  coterie notify list --json | jq '.targets[].problem'")
@daemon_options
def list_(socket: Path | None, as_json: bool) -> None:
    """List where messages go, who sends them, and what is in the way.

    Of several machines with the same target one sends the messages.
    """
    client = client_of(socket)
    document = client.notifications()
    if as_json:
        print_json(document)
        return
    if not document["targets"] and not document["pings"]:
        say(NOBODY)
        return
    if document["targets"]:
        _print_targets(document["targets"], peer_names(client.members()))
    if document["targets"] and document["pings"]:
        print()
    if document["pings"]:
        _print_pings(document["pings"])
    for hint in dict.fromkeys(each["hint"] for each in (*document["targets"], *document["pings"]) if each["hint"]):
        say(f"{paint('hint:', 'cyan')} {hint}")


def _print_targets(targets: "Sequence[TargetDocument]", names: "Mapping[str, str]") -> None:
    rows = [
        [
            each["target"],
            "this machine" if each["is_here"] else names.get(each["member"], short_peer(each["member"])) or "nobody",
            _when(each["told_at"]),
            each["problem"],
        ]
        for each in targets
    ]
    print_table(["target", "told by", "last message", "problem"], rows)


def _print_pings(pings: "Sequence[PingDocument]") -> None:
    rows = [[each["about"], each["target"], _when(each["pinged_at"]), each["problem"]] for each in pings]
    print_table(["pings about", "to", "last from here", "problem"], rows)


def _when(time: str | None) -> str:
    return age(time) if time else "never"


@notify.command("test", epilog="Example:  coterie notify test && echo everybody can be reached")
@daemon_options
def test(socket: Path | None, as_json: bool) -> int:
    """Send a message to each target of this machine, and show what it answers.

    Exits with 1 if a message did not arrive.
    """
    document = client_of(socket).test_notifications()
    failed = [each for each in document["answers"] if each["problem"]]
    if as_json:
        print_json(document)
    elif not document["answers"]:
        say(NOBODY)
    else:
        for each in document["answers"]:
            _print_answer(each, max(len(one["target"]) for one in document["answers"]))
    return EXIT_NOT_SENT if failed else 0


def _print_answer(told: "AnswerDocument", width: int) -> None:
    sign = paint("✗", "red") if told["problem"] else paint("✓", "green")
    show(f"{sign} {told['target'].ljust(width)}  {folded(told['problem'] or told['answer'], width + 4)}")
    if told["hint"]:
        show(f"  {' ' * width}  {paint('fix:', 'cyan')} {folded(told['hint'], width + 9)}")
