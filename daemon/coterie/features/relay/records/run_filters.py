"""The parameters that select runs. Source: docs.github.com, "Understanding the search syntax", on dates."""

import re
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta

from coterie.features.relay.grant import RelayError
from coterie.features.relay.records.call import Document


def matches_query(run: Document, query: Mapping[str, str]) -> bool:
    """Raise RelayError if `created` is malformed."""
    values = {
        "actor": run["actor"]["login"],
        "branch": run["head_branch"],
        "event": run["event"],
        "head_sha": run["head_sha"],
        "check_suite_id": None,
    }
    if any(query.get(name) and query[name] != value for name, value in values.items()):
        return False
    return not query.get("created") or is_in_period(datetime.fromisoformat(run["created_at"]), query["created"])


def is_in_period(time: datetime, period: str) -> bool:
    if ".." in period:
        first, _, last = period.partition("..")
        is_late_enough = first == "*" or is_in_period(time, f">={first}")
        return is_late_enough and (last == "*" or time < _parse_span(last)[1])
    text = re.sub("^[<>]=?", "", period)
    start, end = _parse_span(text)
    results = {"": start <= time < end, ">": time >= end, ">=": time >= start, "<": time < start, "<=": time < end}
    return results[period.removesuffix(text)]


def _parse_span(text: str) -> tuple[datetime, datetime]:
    """Return the start and the end of a day or a second."""
    try:
        start = datetime.fromisoformat(text)
        start = start.replace(tzinfo=start.tzinfo or UTC)
        return start, start + (timedelta(seconds=1) if "T" in text else timedelta(days=1))
    except (ValueError, OverflowError):
        raise RelayError("`created` must be a date, such as >=2026-01-31, or two with `..` between them", 422) from None
