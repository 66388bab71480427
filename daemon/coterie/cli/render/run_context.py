"""The context of a run from its summary: its source, who requested it with which inputs, and what broke its branch."""

from collections.abc import Iterator
from typing import Final

from coterie.cli.render.formatting import format_count, shorten_run_id
from coterie.cli.render.terminal_text import flatten_line, quote_exactly
from coterie.formats.documents import RunDocument, RunRowDocument

CONTEXT_KEYS: Final = ("requested_by", "inputs", "commit_url", "pull_request_url", "breakage")


def select_context(row: RunRowDocument | None) -> dict[str, object]:
    """Return the keys that `--json` adds to a run. Local runs have none."""
    return {key: value for key, value in (row or {}).items() if key in CONTEXT_KEYS}


def format_source(row: RunRowDocument) -> str:
    """Return the repository, branch, commit and actor of a run, as far as they are known."""
    commit = f"{row['head'][:7]} {row['title']}".strip()
    parts = row["repository"], row["branch"] or row["tag"] or row["head_branch"], commit, row["actor"]
    return flatten_line(" · ".join(filter(None, parts)))


def format_request(run: RunDocument, row: RunRowDocument | None) -> Iterator[str]:
    """Yield the requester and the inputs of a run that has inputs or needs approval."""
    if row is None:
        return
    inputs = row["inputs"]
    if not inputs and not any(job.get("environments") for job in run["jobs"]):
        return
    if requester := row["requested_by"]:
        yield flatten_line(f"requested by {requester}")
    if inputs is None:
        yield "inputs unknown: no reachable machine has the run's plan"
    for name, value in (inputs or {}).items():
        yield f"input {quote_exactly(name)}: {quote_exactly(value)}"


def format_breakage(row: RunRowDocument | None) -> Iterator[str]:
    """Yield the commits between the last successful run of a failing workflow and the first failed one."""
    if row is None or not (breakage := row["breakage"]):
        return
    first, commits = breakage["first_failure"], breakage["commits"]
    since = "this run" if first == row["run"] else f"run {shorten_run_id(first)}"
    start = flatten_line(f"failing on {row['branch']} since {since}")
    if fixed := breakage["next_success"]:
        start = flatten_line(f"failed on {row['branch']} from {since} until run {shorten_run_id(fixed)} succeeded")
    last = f"run {shorten_run_id(breakage['last_success'])}"
    if not commits:
        yield f"{start}; {'the same commit' if breakage['is_complete'] else 'it last'} succeeded in {last}"
        return
    count = format_count(len(commits), "commit") if breakage["is_complete"] else "known commits"
    yield f"{start}; {count} since it succeeded in {last}:"
    for commit in commits:
        yield flatten_line(f"  {commit['sha'][:7]} {commit['title']} ({commit['author']})")
    if not breakage["is_complete"]:
        yield flatten_line(f"  there may be others{': ' if breakage['compare_url'] else ''}{breakage['compare_url']}")
