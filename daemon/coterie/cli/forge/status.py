"""`coterie github status`."""

from collections.abc import Mapping, Sequence
from pathlib import Path

import click

from coterie.cli.options import client_of, daemon_options
from coterie.cli.render.formatting import age, peer_names, short_peer, short_run
from coterie.cli.render.output import print_json, print_table, say, show
from coterie.cli.render.terminal_text import text_alone
from coterie.cli.workflow.registrations import until
from coterie.formats.documents import LookedAfterDocument, OwnerDocument, RunnerQueueDocument


@click.command("status", epilog="Example:  coterie github status --json | jq '.owners[].problem'")
@daemon_options
def status(socket: Path | None, as_json: bool) -> None:
    """Show who looks after repositories, when next, and what is in the way.

    One member does so for all, and only its own daemon knows when it looks next, and what went wrong.
    """
    client = client_of(socket)
    document = client.github()
    if as_json:
        print_json(document)
        return
    told = text_alone(document)
    if not told["owners"] and not told["runner_queues"]:
        say("no owners are named here: see `github` in coterie config")
    elif told["owners"] and not told["allow"]:
        say("no workflow starts here by itself: `allow` in the setting `policy` names no repository")
    names = text_alone(peer_names(client.members())) if told["owners"] or told["runner_queues"] else {}
    if told["owners"]:
        _print_owners(told["owners"], names)
    if told["repositories"]:
        print()
        _print_repositories(told["repositories"])
    if hook := told["webhook"]:
        print()
        counts = f"{hook['taken']} taken at {hook['address']}, {hook['refused']} refused"
        show(f"deliveries: {hook['problem'] or counts}")
    if told["unreported"]:
        print()
        rows = [[short_run(run), why] for run, why in told["unreported"].items()]
        print_table(["run not reported yet", "problem"], rows)
    if told["runner_queues"]:
        if told["owners"]:
            print()
        _print_queues(told["runner_queues"], names)


def _print_owners(owners: Sequence[OwnerDocument], names: Mapping[str, str]) -> None:
    rows = [
        [
            each["owner"],
            _who(each["is_here"], each["member"], names),
            f"in {until(each['next_at'])}" if each["next_at"] else "",
            str(each["repositories"]) if each["looked_at"] else "",
            ", ".join(f"{limit['remaining']} of {limit['limit']}" for limit in each["limits"]),
            each["problem"],
        ]
        for each in owners
    ]
    headings = ["owner", "looked after by", "next look", "repositories", "requests left", "problem"]
    print_table(headings, rows, spare=["repositories"])


def _who(is_here: bool, peer: str, names: Mapping[str, str]) -> str:
    return "this machine" if is_here else names.get(peer, short_peer(peer)) or "nobody"


def _print_repositories(repositories: Sequence[LookedAfterDocument]) -> None:
    rows = [
        [
            each["repository"],
            each["default_branch"],
            age(each["looked_at"]) if each["looked_at"] else "",
            ", ".join(f"{due['workflow'].rpartition('/')[2]} in {until(due['next_at'])}" for due in each["schedules"]),
            each["problem"],
        ]
        for each in repositories
    ]
    print_table(["repository", "branch", "seen", "next by schedule", "problem"], rows, spare=["branch"])


def _print_queues(queues: Sequence[RunnerQueueDocument], names: Mapping[str, str]) -> None:
    """The numbers are known to the member that listens."""
    rows = [
        [
            f"{each['place']} ({each['label']})",
            _who(each["is_here"], each["listener"], names),
            *("" if number is None else str(number) for number in (each["jobs"], each["running"], each["capacity"])),
            (f"not read for {(each['silent_s'] or 0) // 60:.0f} min; " if each["is_unread"] else "") + each["problem"],
        ]
        for each in queues
    ]
    print_table(["runners for", "listens", "jobs", "runners", "room for", "problem"], rows, spare=["room for"])
