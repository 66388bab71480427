"""`coterie github status`."""

from collections.abc import Mapping, Sequence
from pathlib import Path

import click

from coterie.cli.options import daemon_options, get_client
from coterie.cli.render.formatting import format_age, map_peer_names, shorten_peer_id, shorten_run_id
from coterie.cli.render.output import print_json, print_message, print_table, print_text
from coterie.cli.render.terminal_text import sanitize_document
from coterie.cli.workflow.registrations import format_time_until
from coterie.formats.documents import (
    DiscoveryDocument,
    DueDocument,
    LookedAfterDocument,
    OwnerDocument,
    RunnerQueueDocument,
)


@click.command("status", epilog="Example:  coterie github status --json | jq '.owners[].problem'")
@daemon_options
def status(socket: Path | None, as_json: bool) -> None:
    """Show the polling status of owners and repositories.

    One machine polls on behalf of the coterie. The next poll time and any errors are shown only on that machine.
    """
    client = get_client(socket)
    document: DiscoveryDocument = client.get("/v1/github")
    if as_json:
        print_json(document)
        return
    sanitized = sanitize_document(document)
    if not sanitized["owners"] and not sanitized["runner_queues"]:
        print_message("no owners are configured; see `coterie config github`")
    elif sanitized["owners"] and not sanitized["allow"]:
        print_message("no workflows start automatically: `allow` in the `policy` setting lists no repositories")
    names = (
        sanitize_document(map_peer_names(client.members())) if sanitized["owners"] or sanitized["runner_queues"] else {}
    )
    if sanitized["owners"]:
        _print_owners(sanitized["owners"], names)
    if sanitized["repositories"]:
        print()
        _print_repositories(sanitized["repositories"])
    if hook := sanitized["webhook"]:
        print()
        counts = f"{hook['taken']} accepted at {hook['address']}, {hook['refused']} rejected"
        print_text(f"webhook deliveries: {hook['problem'] or counts}")
    if sanitized["unreported"]:
        print()
        rows = [[shorten_run_id(run), reason] for run, reason in sanitized["unreported"].items()]
        print_table(["run", "why its statuses could not be written or verified"], rows)
    if sanitized["runner_queues"]:
        if sanitized["owners"]:
            print()
        _print_queues(sanitized["runner_queues"], names)


def _print_owners(owners: Sequence[OwnerDocument], names: Mapping[str, str]) -> None:
    rows = [
        [
            owner["owner"],
            _format_member(owner["is_here"], owner["member"], names),
            f"in {format_time_until(owner['next_at'])}" if owner["next_at"] else "",
            str(owner["repositories"]) if owner["looked_at"] else "",
            ", ".join(f"{limit['remaining']} of {limit['limit']}" for limit in owner["limits"]),
            owner["problem"],
        ]
        for owner in owners
    ]
    headings = ["owner", "polled by", "next poll", "repositories", "requests left", "problem"]
    print_table(headings, rows, spare=["repositories"])


def _format_member(is_here: bool, peer: str, names: Mapping[str, str]) -> str:
    return "this machine" if is_here else names.get(peer, shorten_peer_id(peer)) or "none"


def _print_repositories(repositories: Sequence[LookedAfterDocument]) -> None:
    rows = [
        [
            repository["repository"],
            repository["default_branch"],
            format_age(repository["looked_at"]) if repository["looked_at"] else "",
            ", ".join(map(_format_schedule, repository["schedules"])),
            repository["problem"],
        ]
        for repository in repositories
    ]
    print_table(["repository", "branch", "last polled", "next scheduled", "problem"], rows, spare=["branch"])


def _format_schedule(schedule: DueDocument) -> str:
    """Format a schedule as its workflow's file name and the time until its next run."""
    name, next_at = schedule["workflow"].rpartition("/")[2], schedule["next_at"]
    return f"{name} in {format_time_until(next_at)}" if next_at else f"{name} (no upcoming run)"


def _print_queues(queues: Sequence[RunnerQueueDocument], names: Mapping[str, str]) -> None:
    """Print the runner queues. Only the member that listens to a queue has its counts."""
    rows = [
        [
            f"{queue['place']} ({queue['label']})",
            _format_member(queue["is_here"], queue["listener"], names),
            *("" if number is None else str(number) for number in (queue["jobs"], queue["running"], queue["capacity"])),
            (f"not read for {(queue['silent_s'] or 0) // 60:.0f} min; " if queue["is_unread"] else "")
            + queue["problem"],
        ]
        for queue in queues
    ]
    print_table(["runners for", "listener", "jobs", "runners", "capacity", "problem"], rows, spare=["capacity"])
