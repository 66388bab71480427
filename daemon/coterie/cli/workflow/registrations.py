"""`coterie workflow registered` and `unregister`, and the formatting of schedules and triggers."""

import re
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click

from coterie.cli.options import daemon_options, get_client, text_argument
from coterie.cli.render.formatting import format_age, format_duration, seconds_between, shorten_run_id
from coterie.cli.render.output import format_status, print_json, print_message, print_table
from coterie_protocols.formats.commit_ids import COMMIT_ID

if TYPE_CHECKING:
    from coterie.formats.documents import RegistrationDocument, RegistrationsDocument

COMMIT_CHARS = 10


@click.command("registered", epilog="Example:  coterie workflow registered --json | jq -r '.registrations[].name'")
@daemon_options
def registered(socket: Path | None, as_json: bool) -> None:
    """List the registered workflows.

    Shows when each one runs next, and the result of its last run.
    """
    document = get_client(socket).registrations()
    if as_json:
        print_json(document)
        return
    if not document["registrations"]:
        print_message("no workflows are registered; add one with: coterie workflow register FILE")
        return
    headings = ["name", "next", "in", "schedule", "events", "last run", "status", "when"]
    rows = [_format_row(registration) for registration in document["registrations"]]
    print_table(headings, rows, spare=["when", "in", "last run", "events"])


def _format_row(registration: "RegistrationDocument") -> list[str]:
    timestamp = find_next_start(registration)
    zones = [(schedule["cron"], schedule["timezone"]) for schedule in registration["schedules"]]
    return [
        registration["name"],
        format_local_time(timestamp).rpartition(" ")[0] if timestamp else "",  # omit the local time zone
        format_time_until(timestamp) if timestamp else "",
        "; ".join(cron if zone == "UTC" else f"{cron} {zone}" for cron, zone in zones),
        ",".join(event for event in registration["events"] if event != "schedule"),
        shorten_run_id(registration["last_run"] or ""),
        format_status(status) if (status := registration["last_conclusion"] or registration["last_status"]) else "",
        format_age(registration["last_at"]),
    ]


@click.command("unregister", epilog="Example:  coterie workflow unregister nightly")
@daemon_options
@text_argument("name")
def unregister(socket: Path | None, as_json: bool, name: str) -> None:
    """Stop running the workflow NAME on its schedule and events.

    Runs that have already started continue.
    """
    document: RegistrationsDocument = get_client(socket).post("/v1/registrations/remove", {"name": name})
    if as_json:
        print_json(document)
    else:
        print_message(f"{name} is no longer registered")


def find_next_start(registration: "RegistrationDocument") -> str | None:
    """Return the next scheduled start as RFC 3339 in UTC, or None."""
    times: list[str] = [schedule["next_at"] for schedule in registration["schedules"] if schedule["next_at"]]
    return min(times, default=None)


def format_next_start(registration: "RegistrationDocument") -> str:
    """Return `next run at 2026-12-18 05:00 +0000, in 3 h 5 min`, or the events that trigger the workflow."""
    timestamp = find_next_start(registration)
    if timestamp is None:
        events = [event for event in registration["events"] if event != "schedule"]
        return f"triggered by {', '.join(events)}" if events else "its schedule never fires"
    return f"next run at {format_local_time(timestamp)}, in {format_time_until(timestamp)}"


def format_trigger(trigger_key: str | None) -> str:
    """Describe a trigger key, as in `schedule 0 5 * * *, due 2026-12-18 05:00 +0000`. Return "" for other runs."""
    kind, _, remainder = (trigger_key or "").partition("/")
    source, _, instance = remainder.rpartition("/")
    if kind == "schedule" and instance.isdigit():
        return (
            f"schedule {source}, due {format_local_time(datetime.fromtimestamp(int(instance) / 1000, UTC).isoformat())}"
        )
    if kind == "push" and (push := re.fullmatch(rf"(.+)/({COMMIT_ID})(?:/\d+)?", remainder)):
        return f"push of {push[2][:COMMIT_CHARS]} to {push[1]}"
    if kind.startswith("pull_request") and (pull := re.match(rf"(\d+)/(\w+)/({COMMIT_ID})", remainder)):
        return f"pull request #{pull[1]} at {pull[3][:COMMIT_CHARS]} ({pull[2]})"
    if kind == "comment":
        return "comment"
    if kind == "workflow_run" and source:
        return f"workflow_run, because {shorten_run_id(source)} was {instance}"
    return ""


def format_local_time(timestamp: str) -> str:
    """Format an RFC 3339 timestamp in local time."""
    return datetime.fromisoformat(timestamp).astimezone().strftime("%Y-%m-%d %H:%M %z")


def format_time_until(timestamp: str) -> str:
    """Format the time remaining until `timestamp`."""
    return format_duration(-seconds_between(timestamp, None))
