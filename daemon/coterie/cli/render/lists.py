"""Describes a command, a list or a map by its items and machines. `exec`, `status` and agents share these texts.

The lines contain text from jobs.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

from coterie.cli.render.formatting import seconds_between
from coterie.cli.render.terminal_text import flatten_line, truncate_middle
from coterie.formats.humanize import format_count, format_duration, format_names, format_rate
from coterie.formats.map_progress import EXAMPLES_MAX, ErrorGroup, NamedItem
from coterie.lists.tallies import number_item
from coterie_protocols.run_kinds import QUEUE_KINDS

if TYPE_CHECKING:
    from coterie.formats.documents import MapDocument, MapMachineDocument, RunDocument

ITEM_CHARS_MAX: Final = 120
MACHINE_HEADINGS: Final = ("machine", "done", "failed", "rate", "now")
ACTIVITIES: Final = {"preparing": "preparing", "ready": "waiting for items", "absent": "has left"}


def find_list(run: "RunDocument") -> "MapDocument | None":
    """Return the run's list, if it consists of nothing else."""
    return next(iter(run["maps"]), None) if run.get("kind") in QUEUE_KINDS else None


def has_internal_jobs(run: "RunDocument") -> bool:
    """Return whether the run is a list or one command, whose user has never written its jobs."""
    return find_list(run) is not None or run.get("kind") == "command"


def name_item(run: "RunDocument", entry: "MapDocument", number: int) -> str:
    return f"item {number}" if run.get("is_command") else f"{entry['id']}[{number}]"


def format_result(run: "RunDocument", entry: "MapDocument") -> str:
    """Return a line such as `24 items on 5 machines in 46 s`."""
    total = entry["total"] or 0
    text = format_count(total, "item")
    if entry["done"] != total:
        text = f"{entry['done']:,} of {text}"
    if machines := sum(bool(machine["done"] or machine["failed"]) for machine in entry["machines"]):
        text += f" on {format_count(machines, 'machine')}"
    text += f" in {format_duration(seconds_between(run['submitted_at'], run['ended_at']))}"
    return text + format_shortfall(entry["failed"], total - entry["done"] - entry["failed"])


def format_shortfall(failed: int, unfinished: int) -> str:
    parts = [f"{format_count(failed, 'item')} failed"] if failed else []
    if unfinished > 0:
        parts.append(f"{format_count(unfinished, 'item')} did not finish")
    return f"; {' and '.join(parts)}" if parts else ""


def format_activity(entry: "MapDocument") -> str:
    """Return a text such as `on 2 machines; gamma is preparing`."""
    machines = entry["machines"]
    ready = sum(machine["activity"] == "ready" for machine in machines)
    preparing = [machine["name"] for machine in machines if machine["activity"] == "preparing"]
    parts = [f"on {format_count(ready, 'machine')}"] if ready else []
    if preparing:
        parts.append(f"preparing {format_names(preparing)}")
    return ", ".join(parts)


def format_machine_row(machine: "MapMachineDocument", *, is_running: bool) -> list[str]:
    now = ACTIVITIES[machine["activity"]] if is_running else ""
    if machine["running"]:
        now = f"running {format_count(machine['running'], 'item')}"
    rate = format_rate(machine["rate"]) if machine["rate"] else ""
    return [machine["name"], f"{machine['done']:,}", f"{machine['failed']:,}" if machine["failed"] else "", rate, now]


def format_map_errors(run: "RunDocument", entry: "MapDocument") -> Iterator[str]:
    groups = [
        ErrorGroup(
            group["error"],
            group["count"],
            tuple(group["machines"]),
            tuple(NamedItem(item["number"], item["text"]) for item in group["examples"]),
        )
        for group in entry["errors"]
    ]
    return format_errors(groups, entry["failed"], lambda number: name_item(run, entry, number))


def format_errors(groups: Sequence[ErrorGroup], failed: int, name: Callable[[int], str]) -> Iterator[str]:
    """`failed` also counts the items whose errors are not among the `groups`."""
    for group in groups:
        machines = ", ".join(group.machines)
        if len(group.machines) == EXAMPLES_MAX < group.count:
            machines += ", …"
        yield flatten_line(f"{format_count(group.count, 'item')} failed on {machines}: {group.error}")
        for item in sorted(group.examples, key=lambda item: item.number):
            yield f"  {name(item.number)}: {truncate_middle(flatten_line(item.text), ITEM_CHARS_MAX)}"
        if group.count > len(group.examples):
            yield f"  and {group.count - len(group.examples):,} more"
    if (others := failed - sum(group.count for group in groups)) > 0:
        yield f"{format_count(others, 'more item')} failed with other errors"


def format_wait(run: "RunDocument") -> str:
    """Return why no machine works on the run, if one should."""
    jobs = [job for job in run["jobs"] if not job.get("is_spare")]
    if any(job["status"] == "running" and not job.get("is_dispatcher") for job in jobs):
        return ""
    return next((job["reason"] for job in jobs if job["status"] in ("queued", "waiting") and job["reason"]), "")


def format_failed_items(run: "RunDocument") -> Iterator[str]:
    """A map that runs in batches reports its first failed items, and not groups."""
    for entry in run.get("maps", ()):
        if entry["errors"]:
            yield from format_map_errors(run, entry)
            continue
        for item in entry["failures"]:
            name = name_item(run, entry, number_item(item["index"], 0, is_map=not run.get("is_command")))
            yield flatten_line(f"{name} {item['input']}: {item['error']}")
        if (others := entry["failed"] - len(entry["failures"])) > 0:
            yield f"and {others:,} more; to list all in Python: Client().run({run['run']!r}).items({entry['id']!r})"
