"""The filters of `coterie list`, which are those of `gh run list`."""

import re
from collections.abc import Mapping
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any, Final

from coterie.cli.options import Command, reject_empty, single_option
from coterie.cli.render.run_list import get_local_source
from coterie.cli.runs.targets import get_creation_time, is_execution
from coterie.formats.documents import RunOrExecutionDocument
from coterie.formats.short_names import matches_path, matches_status, matches_tail
from coterie_protocols.errors import UserError
from coterie_protocols.results import get_conclusion, is_failed_run

STATUSES: Final = ("queued", "running", "completed", "success", "failure", "cancelled", "skipped")
_SYNONYMS: Final = {
    **dict.fromkeys(("pending", "requested", "waiting"), "queued"),
    "in_progress": "running",
    "failed": "failure",
    "canceled": "cancelled",
}
_EXECUTION_STATUSES: Final = {"completed": "success", "paused": "running", **_SYNONYMS}
IS_FULL_NAME: Final = "is_full_name"
"""The filter that makes `repository` match only whole names. It is not sent to the daemon."""
_SOURCE_FILTERS: Final = frozenset({"repository", "ref", "commit", "actor"})
_CREATED: Final = re.compile(r"(>=|<=|>|<)?\s*(.*)", re.DOTALL)
_DATE_CHARS: Final = len("2026-01-31")


def filter_options(command: Command) -> Command:
    """Add the filter options."""
    option = partial(single_option, callback=reject_empty)
    options = (
        option(
            "-R",
            "--repo",
            "--repository",
            "repository",
            metavar="REPO",
            help="Only this repository.",
        ),
        option("-b", "--branch", help="Only this branch or tag, and its pull requests."),
        option("-w", "--workflow", metavar="NAME", help="Only this workflow, by its name or file."),
        option("-s", "--status", help=f"Only this status: {', '.join(STATUSES)}."),
        option("-e", "--event", help="Only this event, such as push."),
        option("-u", "--user", "actor", metavar="NAME", help="Only runs that this person started."),
        option("-c", "--commit", metavar="SHA", help="Only this commit. Names such as HEAD work in a clone."),
        option("--created", metavar="DATE", help="Only this date: 2026-01-31, '>=DATE', '<DATE' or FROM..TO."),
    )
    for add_option in reversed(options):
        command = add_option(command)
    return command


def parse_filters(options: Mapping[str, str | None]) -> dict[str, Any]:
    """Return the query parameters for the options that are set. Raise UserError for an invalid value."""
    filters: dict[str, Any] = {name: value.strip() for name, value in options.items() if value is not None}
    parsers = {"status": _parse_status, "commit": resolve_commit}
    filters |= {name: parse(filters[name]) for name, parse in parsers.items() if name in filters}
    if "branch" in filters:
        filters["ref"] = re.sub("^refs/(heads|tags)/", "", filters.pop("branch"))
    if "created" in filters:
        filters |= _parse_created(filters.pop("created"))
    return filters


def _parse_status(text: str) -> str:
    status = _SYNONYMS.get(text.lower(), text.lower())
    if status not in STATUSES:
        raise UserError(f"unknown status {text[:40]!r}", f"use one of: {', '.join(STATUSES)}")
    return status


def resolve_commit(text: str) -> str:
    from coterie.source.git.git_command import query_git

    if re.fullmatch("[0-9a-f]{4,64}", text.lower()):
        return text.lower()
    if commit := query_git(Path(), "rev-parse", "--verify", "-q", "--end-of-options", f"{text}^{{commit}}"):
        return commit
    raise UserError(f"{text[:40]!r} is not a commit", "pass at least four characters of a commit's SHA")


def _parse_created(text: str) -> dict[str, int]:
    """Return the bounds of a date filter in local time. `until_ms` is exclusive."""
    match = _CREATED.fullmatch(text)
    assert match is not None, "the pattern matches any text"
    operator, (first, separator, last) = match[1], match[2].partition("..")
    if operator:
        start, end = _parse_period(match[2])
        return {">=": {"since_ms": start}, ">": {"since_ms": end}, "<": {"until_ms": start}}.get(
            operator, {"until_ms": end}
        )
    bounds = {"since_ms": (first, 0), "until_ms": (last if separator else first, 1)}
    return {name: _parse_period(date)[side] for name, (date, side) in bounds.items() if date.strip() != "*"}


def _parse_period(text: str) -> tuple[int, int]:
    """Return the start and end of the day or second that `text` names, in Unix milliseconds."""
    try:
        start = datetime.fromisoformat(text.strip())
        end = start + (timedelta(days=1) if len(text.strip()) <= _DATE_CHARS else timedelta(seconds=1))
        return int(start.timestamp() * 1000), int(end.timestamp() * 1000)
    except (ValueError, OverflowError):
        raise UserError(
            f"invalid date {text[:40]!r}", "write 2026-01-31, '>=2026-01-31' or 2026-01-01..2026-01-31"
        ) from None


def matches_filters(document: RunOrExecutionDocument, filters: Mapping[str, Any]) -> bool:
    """Return whether a local run or an execution matches."""
    status, event = (
        (_EXECUTION_STATUSES.get(document["status"], document["status"]), "")
        if is_execution(document)
        else (document["status"], document["event"])
    )
    created_ms = datetime.fromisoformat(get_creation_time(document)).timestamp() * 1000
    return (
        _matches_source(document, filters)
        and (
            matches_status(filters.get("status", ""), status)
            or (filters["status"] == "failure" and is_failed_run(status, _list_outcomes(document)))
            or filters["status"] == get_conclusion(status, (outcome[0] for outcome in _list_outcomes(document)))
        )
        and filters.get("event", event).lower() == event
        and ("workflow" not in filters or matches_path(filters["workflow"], document["workflow"]))
        and filters.get("since_ms", created_ms) <= created_ms < filters.get("until_ms", created_ms + 1)
    )


def _list_outcomes(document: RunOrExecutionDocument) -> list[tuple[str, str]]:
    return [] if is_execution(document) else [(job["status"], job["reason"]) for job in document["jobs"]]


def matches_repository(name: str, filters: Mapping[str, Any]) -> bool:
    """Return whether the name of a run's repository matches."""
    wanted: str = filters.get("repository", name)
    return name == wanted if filters.get(IS_FULL_NAME) else matches_tail(wanted, name)


def _matches_source(document: RunOrExecutionDocument, filters: Mapping[str, Any]) -> bool:
    if (source := get_local_source(document)) is None:
        return _SOURCE_FILTERS.isdisjoint(filters)
    return (
        matches_repository(source["repository"], filters)
        and filters.get("ref", source["branch"]) == source["branch"]
        and source["commit"].startswith(filters.get("commit", ""))
        and filters.get("actor", source["actor"]).casefold() == source["actor"].casefold()
    )
