"""Workflows that start by themselves: `coterie workflow registered` and `unregister`, and their times in words."""

from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click

from coterie.cli.options import client_of, daemon_options, text_argument
from coterie.cli.render.formatting import age, duration, seconds_between, short_run
from coterie.cli.render.output import print_json, print_table, say, status_sign

if TYPE_CHECKING:
    from coterie.formats.documents import RegistrationDocument

COMMIT_CHARS = 10


@click.command("registered", epilog="Example:  coterie workflow registered --json | jq -r '.registrations[].name'")
@daemon_options
def registered(socket: Path | None, as_json: bool) -> None:
    """List the workflows that start by themselves: when they start next, and how the last run went."""
    document = client_of(socket).registrations()
    if as_json:
        print_json(document)
        return
    if not document["registrations"]:
        say("no workflow is registered yet; register one: coterie workflow register FILE")
        return
    headings = ["name", "next", "in", "schedule", "events", "last run", "status", "when"]
    rows = [_row(each) for each in document["registrations"]]
    print_table(headings, rows, spare=["when", "in", "last run", "events"])


def _row(each: "RegistrationDocument") -> list[str]:
    at = next_at(each)
    zones = [(schedule["cron"], schedule["timezone"]) for schedule in each["schedules"]]
    return [
        each["name"],
        local_time(at).rpartition(" ")[0] if at else "",  # without the zone, which is this machine's
        until(at) if at else "",
        "; ".join(cron if zone == "UTC" else f"{cron} {zone}" for cron, zone in zones),
        ",".join(event for event in each["events"] if event != "schedule"),
        short_run(each["last_run"] or ""),
        status_sign(each["last_status"]) if each["last_status"] else "",
        age(each["last_at"]),
    ]


@click.command("unregister", epilog="Example:  coterie workflow unregister nightly")
@daemon_options
@text_argument("name")
def unregister(socket: Path | None, as_json: bool, name: str) -> None:
    """Stop starting the workflow NAME by its schedule and events. Runs that have begun go on."""
    document = client_of(socket).unregister(name)
    if as_json:
        print_json(document)
    else:
        say(f"{name} is no longer registered")


def next_at(registration: "RegistrationDocument") -> str | None:
    """The next start by its schedule (RFC 3339 UTC), None if there is none."""
    times: list[str] = [schedule["next_at"] for schedule in registration["schedules"] if schedule["next_at"]]
    return min(times, default=None)


def next_time_in_words(registration: "RegistrationDocument") -> str:
    """`starts next 2026-12-18 05:00 +0000, in 3 h 5 min`, or by what else it starts."""
    at = next_at(registration)
    if at is None:
        others = [event for event in registration["events"] if event != "schedule"]
        return f"starts by {', '.join(others)}" if others else "its schedule never comes round"
    return f"starts next {local_time(at)}, in {until(at)}"


def occasion_in_words(occasion: str | None) -> str:
    """Describes the occasion of a run: `schedule 0 5 * * *, due 2026-12-18 05:00 +0000`; empty for other runs."""
    kind, _, rest = (occasion or "").partition("/")
    what, _, which = rest.rpartition("/")
    if kind == "schedule" and which.isdigit():
        return f"schedule {what}, due {local_time(datetime.fromtimestamp(int(which) / 1000, UTC).isoformat())}"
    if kind == "push" and what:
        return f"push of {which[:COMMIT_CHARS]} to {what}"
    if kind == "workflow_run" and what:
        return f"workflow_run, since {short_run(what)} was {which}"
    return ""


def local_time(at: str) -> str:
    """An RFC 3339 time by the clock on the wall."""
    return datetime.fromisoformat(at).astimezone().strftime("%Y-%m-%d %H:%M %z")


def until(at: str | None) -> str:
    """The time that is left until `at`."""
    return duration(-seconds_between(at, None))
