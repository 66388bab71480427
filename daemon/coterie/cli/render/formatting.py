"""Human-readable formatting of times, IDs and states."""

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, TypedDict

from coterie.cli.render.maps import merge_map_jobs
from coterie.formats.humanize import format_count as format_count
from coterie.formats.humanize import format_duration as format_duration
from coterie.formats.multiaddrs import shorten_peer_id as shorten_peer_id
from coterie.formats.short_names import hide_placeholder
from coterie_protocols.names import CALL_SEPARATOR
from coterie_protocols.results import get_conclusion, is_failed_job

if TYPE_CHECKING:
    from coterie.formats.documents import (
        FormerMemberDocument,
        JobDocument,
        MemberDocument,
        MembersDocument,
        RunDocument,
    )

RUN_CHARS = 12
EXECUTION_CHARS = 16  # `ex-`, nine characters of timestamp, and four random ones
EXECUTION_PREFIX = "ex-"
DIGEST_CHARS = 12
PARTIAL_HISTORY: Final = "recent runs only; older runs are still syncing"
"""The text that describes the run history of a machine that has just joined."""


def shorten_run_id(run: str) -> str:
    """Return an identifying prefix of a run or execution ID. The IDs of local runs are already short."""
    if run.isdecimal():
        return run
    return run[: EXECUTION_CHARS if run.startswith(EXECUTION_PREFIX) else RUN_CHARS]


def shorten_digest(digest: str) -> str:
    """Return a prefix of a digest or CID that is long enough to compare by eye."""
    return f"{digest[:DIGEST_CHARS]}…" if len(digest) > DIGEST_CHARS + 1 else digest


def format_age(timestamp: str | None, now: datetime | None = None) -> str:
    """Format the time since an RFC 3339 timestamp in its largest unit: 20 s ago, 3 min ago."""
    return format_ago(seconds_between(timestamp, None, now)) if timestamp else ""


def format_ago(seconds: float) -> str:
    """Format an age in seconds in its largest unit."""
    number, unit, *_ = format_duration(max(round(seconds), 0)).split(" ")
    return f"{float(number):.0f} {unit} ago"


def seconds_between(start: str | None, end: str | None, now: datetime | None = None) -> float:
    """Return the seconds between two RFC 3339 timestamps. `end` defaults to now."""
    if not start:
        return 0.0
    end_time = datetime.fromisoformat(end) if end else (now or datetime.now(UTC))
    return (end_time - datetime.fromisoformat(start)).total_seconds()


class Timed(TypedDict):
    """Any document with a start and an end: a job, a step or an execution."""

    started_at: str | None
    ended_at: str | None


def format_run_time(document: Timed) -> str:
    """Format the elapsed time of a job, step or execution, or return "" if it has not started."""
    started_at = document["started_at"]
    return format_duration(seconds_between(started_at, document["ended_at"])) if started_at else ""


def get_run_conclusion(run: "RunDocument") -> str:
    """Return the status to display for a run."""
    return get_conclusion(run["status"], (job["status"] for job in run["jobs"]))


def name_job(job: "JobDocument") -> str:
    """Return the name to display for a job."""
    return hide_placeholder(get_job_name(job))


def get_job_name(job: "JobDocument") -> str:
    """Return a job's name for JSON output, on one line."""
    return " ".join(job.get("name", "").split()) or job["id"]


def list_shown_jobs(run: "RunDocument") -> list["JobDocument"]:
    """Return a run's jobs as its page lists them: called jobs replace their caller, unless only that has a problem."""
    called: dict[str, list[JobDocument]] = {}
    for job in run["jobs"]:
        caller = job["id"]
        while caller := caller.rpartition(CALL_SEPARATOR)[0]:
            called.setdefault(caller, []).append(job)
    return [job for job in merge_map_jobs(run) if job["id"] not in called or _has_own_problem(job, called[job["id"]])]


def _has_own_problem(caller: "JobDocument", called: list["JobDocument"]) -> bool:
    if caller["status"] not in ("failure", "cancelled"):
        return bool(caller.get("refused_by"))
    has_failed = is_failed_job(caller["status"], caller["reason"])
    return not any(
        job["status"] == caller["status"] or (has_failed and is_failed_job(job["status"], job["reason"]))
        for job in called
    )


def map_job_names(run: "RunDocument") -> dict[str, str]:
    """Map the IDs of a run's jobs to the names to display."""
    return {job["id"]: name_job(job) for job in run["jobs"]}


def format_cancellation(run: "RunDocument", names: Mapping[str, str]) -> str:
    """Return who cancelled a run and when, or an empty string. `names` maps peer IDs to member names."""
    peer = run.get("cancelled_by")
    if not peer:
        return ""
    person = run.get("cancelled_by_person")
    name = person["login"] if person else names.get(peer) or shorten_peer_id(peer)
    text = f"cancelled by {name} {format_age(run.get('cancelled_at'))}"
    text += f": {reason}" if (reason := run.get("cancel_reason")) and not person else ""
    return f"{text}; its jobs succeeded anyway" if run["status"] == "success" else text


def format_finality(run: "RunDocument") -> str:
    """Return the suffix for the status of a run whose result can still change, or an empty string."""
    return " (provisional)" if run.get("finality") == "provisional" else ""


def format_state_line(state: str, attempt: int, elapsed: str, note: str) -> str:
    """Format a line like `failed (attempt 2) after 3.2 s: reason`, omitting empty parts."""
    text = state + (f" (attempt {attempt})" if attempt > 1 else "") + (f" after {elapsed}" if elapsed else "")
    if text == "waiting" and note.startswith("waiting "):
        return note
    return f"{text}: {note}" if note else text


def format_clock_time(timestamp: str) -> str:
    """Format an RFC 3339 timestamp as local time of day: 14:31:05."""
    return datetime.fromisoformat(timestamp).astimezone().strftime("%H:%M:%S")


def format_local_time(timestamp: str) -> str:
    """Format an RFC 3339 timestamp as a local date and time: 2027-01-03 14:31 CET."""
    return datetime.fromisoformat(timestamp).astimezone().strftime("%Y-%m-%d %H:%M %Z")


def map_peer_names(members: "MembersDocument") -> dict[str, str]:
    """Map the peer IDs of current and former members to names. Duplicate names get an ID suffix."""
    all_members: list[MemberDocument | FormerMemberDocument] = [*members["members"], *members["former"]]
    names = [member["name"] for member in all_members]
    return {
        member["peer"]: _disambiguate_name(member["name"], member["peer"], names.count(member["name"]))
        for member in all_members
    }


def _disambiguate_name(name: str, peer: str, name_count: int) -> str:
    if not name:
        return shorten_peer_id(peer)
    return name if name_count == 1 else f"{name} {shorten_peer_id(peer)}"
