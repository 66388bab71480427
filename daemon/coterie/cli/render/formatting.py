"""Times, ids and counts as people read them."""

from datetime import UTC, datetime
from typing import Final, TypedDict

from coterie.formats.documents import FormerMemberDocument, MemberDocument, MembersDocument
from coterie.formats.humanize import count as count
from coterie.formats.humanize import duration as duration

RUN_CHARS = 12
EXECUTION_CHARS = 16  # `ex-`, nine characters of time, and four of chance for those of one millisecond
EXECUTION_PREFIX = "ex-"
PEER_CHARS = 8
DIGEST_CHARS = 12
NEWEST_RUNS: Final = "the newest runs; older ones are still on their way"
"""What a machine has that has just joined."""


def short_run(run: str) -> str:
    """Enough of the id of a run or an execution to name it; those of runs that stay here are short already."""
    if run.isdecimal():
        return run
    return run[: EXECUTION_CHARS if run.startswith(EXECUTION_PREFIX) else RUN_CHARS]


def short_peer(peer: str | None) -> str:
    """The end of a peer id: all ids of Ed25519 keys begin alike."""
    return f"…{peer[-PEER_CHARS:]}" if peer else ""


def short_digest(digest: str) -> str:
    """Enough of a digest or CID to compare two by eye."""
    return f"{digest[:DIGEST_CHARS]}…" if len(digest) > DIGEST_CHARS + 1 else digest


def age(timestamp: str | None, now: datetime | None = None) -> str:
    """The time since an RFC 3339 time, in its largest unit: 20 s ago, 3 min ago."""
    return ago(seconds_between(timestamp, None, now)) if timestamp else ""


def ago(seconds: float) -> str:
    """Says how long ago something was, by a number of seconds."""
    number, unit, *_ = duration(max(round(seconds), 0)).split(" ")
    return f"{float(number):.0f} {unit} ago"


def seconds_between(begin: str | None, end: str | None, now: datetime | None = None) -> float:
    """Seconds from one RFC 3339 time to another, or to now."""
    if not begin:
        return 0.0
    last = datetime.fromisoformat(end) if end else (now or datetime.now(UTC))
    return (last - datetime.fromisoformat(begin)).total_seconds()


class Timed(TypedDict):
    """Any document with a start and an end: a job, a step or an execution."""

    started_at: str | None
    ended_at: str | None


def ran_for(document: Timed) -> str:
    """The time that a job, a step or an execution has run, or ran; empty before it began."""
    begun = document["started_at"]
    return duration(seconds_between(begun, document["ended_at"])) if begun else ""


def state_line(state: str, attempt: int, took: str, note: str) -> str:
    """`failed (try 2) after 3.2 s: why`, as far as there is anything to say."""
    words = state + (f" (try {attempt})" if attempt > 1 else "") + (f" after {took}" if took else "")
    return f"{words}: {note}" if note else words


def clock_time(timestamp: str) -> str:
    """An RFC 3339 time as the clock on the wall shows it: 14:31:05."""
    return datetime.fromisoformat(timestamp).astimezone().strftime("%H:%M:%S")


def peer_names(members: MembersDocument) -> dict[str, str]:
    """The name of each peer, former ones too, from coterie.members/1; of those that share one, name and id."""
    listed: list[MemberDocument | FormerMemberDocument] = [*members["members"], *members.get("former", ())]
    names = [member["name"] for member in listed]
    return {member["peer"]: _call(member["name"], member["peer"], names.count(member["name"])) for member in listed}


def _call(name: str, peer: str, bearers: int) -> str:
    if not name:
        return short_peer(peer)
    return name if bearers == 1 else f"{name} {short_peer(peer)}"
