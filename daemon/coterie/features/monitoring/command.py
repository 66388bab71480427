"""`coterie notify`: list and test notification targets."""

from pathlib import Path
from typing import TYPE_CHECKING

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import daemon_options, get_client
from coterie.cli.render.formatting import format_age, map_peer_names, shorten_peer_id
from coterie.cli.render.output import colorize, print_json, print_message, print_table, print_text, wrap_to_terminal

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from coterie.features.monitoring.documents import (
        AnswerDocument,
        NotificationsDocument,
        NotificationTestDocument,
        PingDocument,
        TargetDocument,
    )

NOTIFY_TIMEOUT_S = 60.0  # the daemon tries each target for up to 45 s
EXIT_NOT_SENT = 1
NO_TARGETS_MESSAGE = "no notification targets are configured; see `coterie config notify`"


@click.group("notify", cls=CommandGroup, invoke_without_command=True)
@daemon_options
@click.pass_context
def notify(context: click.Context, /, socket: Path | None, as_json: bool) -> None:
    """List and test the targets of failure notifications.

    Targets are configured in the `notify` setting. The default command is `list`.
    """
    if context.invoked_subcommand is None:
        context.invoke(list_, socket=socket, as_json=as_json)


@notify.command("list", epilog="Example:  coterie notify list --json | jq '.targets[].problem'")
@daemon_options
def list_(socket: Path | None, as_json: bool) -> None:
    """List notification targets with their senders and errors.

    If several machines have the same target, only one of them sends to it.
    """
    client = get_client(socket)
    document: NotificationsDocument = client.get("/v1/notifications")
    if as_json:
        print_json(document)
        return
    if not document["targets"] and not document["pings"]:
        print_message(NO_TARGETS_MESSAGE)
        return
    if document["targets"]:
        _print_targets(document["targets"], map_peer_names(client.members()))
    if document["targets"] and document["pings"]:
        print()
    if document["pings"]:
        _print_pings(document["pings"])
    for hint in dict.fromkeys(
        target["hint"] for target in (*document["targets"], *document["pings"]) if target["hint"]
    ):
        print_message(f"{colorize('hint:', 'cyan')} {hint}")


def _print_targets(targets: "Sequence[TargetDocument]", names: "Mapping[str, str]") -> None:
    rows = [
        [
            target["target"],
            "this machine"
            if target["is_here"]
            else names.get(target["member"], shorten_peer_id(target["member"])) or "none",
            _format_age(target["told_at"]),
            target["problem"],
        ]
        for target in targets
    ]
    print_table(["target", "sent by", "last message", "problem"], rows)


def _print_pings(pings: "Sequence[PingDocument]") -> None:
    rows = [[ping["about"], ping["target"], _format_age(ping["pinged_at"]), ping["problem"]] for ping in pings]
    print_table(["ping for", "target", "last sent", "problem"], rows)


def _format_age(time: str | None) -> str:
    return format_age(time) if time else "never"


@notify.command("test", epilog="Example:  coterie notify test && echo all targets are reachable")
@daemon_options
def test(socket: Path | None, as_json: bool) -> int:
    """Send a test message to each of this machine's targets and show the responses.

    Exits with 1 if any message was not delivered.
    """
    document: NotificationTestDocument = get_client(socket).post("/v1/notifications/test", timeout_s=NOTIFY_TIMEOUT_S)
    failed = [result for result in document["answers"] if result["problem"]]
    if as_json:
        print_json(document)
    elif not document["answers"]:
        print_message(NO_TARGETS_MESSAGE)
    else:
        for result in document["answers"]:
            _print_test_result(result, max(len(other["target"]) for other in document["answers"]))
    return EXIT_NOT_SENT if failed else 0


def _print_test_result(result: "AnswerDocument", width: int) -> None:
    symbol = colorize("✗", "red") if result["problem"] else colorize("✓", "green")
    print_text(
        f"{symbol} {result['target'].ljust(width)}  "
        f"{wrap_to_terminal(result['problem'] or result['answer'], width + 4)}"
    )
    if result["hint"]:
        print_text(f"  {' ' * width}  {colorize('fix:', 'cyan')} {wrap_to_terminal(result['hint'], width + 9)}")
