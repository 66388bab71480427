"""Explains which workflows started for a commit or a pull request, and why the others did not."""

import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from coterie.cli.render.formatting import shorten_run_id
from coterie.cli.render.run_list import format_run_name
from coterie.cli.render.terminal_text import flatten_line
from coterie.cli.runs.clone import find_clone, select_pushed_runs
from coterie.cli.runs.list_filters import resolve_commit
from coterie.cli.runs.targets import NOT_FOUND, USAGE
from coterie.client.calls.client import Client
from coterie.formats.documents import ReasonsDocument, RepositoryReasonsDocument, RunRowDocument
from coterie.formats.short_names import matches_tail
from coterie_protocols.errors import NotFound, UserError

ROWS_MAX: Final = 200
_PULL_REQUEST: Final = re.compile(r"(?:https?://)?(.*?)(?:(?<! )#|/pulls?/)([0-9]{1,16})(?:/\w*)?")
_HINT: Final = "only recent commits are known, once they are pushed and polled; see also: coterie repository list"


class CommitExplanation(NamedTuple):
    runs: Sequence[RunRowDocument]
    repositories: Sequence[RepositoryReasonsDocument]

    def format_lines(self) -> Iterator[str]:
        for row in self.runs:
            name, run = format_run_name(row), f"run {shorten_run_id(row['run'])}, {row['status']}"
            yield flatten_line(f"started for {format_trigger(row)} in {row['repository']}: {name} ({run})")
        yield from format_reasons(self.repositories)


def format_trigger(row: RunRowDocument) -> str:
    ref = row["branch"] or row["tag"] or row["head_branch"]
    return f"{row['event']} of {row['head'][:7]}{f' on {ref}' if ref else ''}"


def format_reasons(repositories: Sequence[RepositoryReasonsDocument]) -> Iterator[str]:
    for item in repositories:
        for change in item["changes"]:
            subject = f"#{change['pull_request']}" if change["pull_request"] else change["ref"]
            yield flatten_line(f"not started for {change['commit'][:7]} on {subject} in {item['repository']}:")
            for reason in change["reasons"]:
                yield "  " + flatten_line(": ".join(filter(None, (reason["workflow"], reason["reason"]))))
        if item["problem"]:
            yield flatten_line(f"{item['repository']} is not being polled: {item['problem']}")


def fetch_reasons(client: Client, commit: str = "") -> list[RepositoryReasonsDocument]:
    document: ReasonsDocument = client.get("/v1/reasons", commit=commit)
    return list(document["repositories"])


def explain_commit(client: Client, name: str, error: UserError) -> CommitExplanation:
    """Explain a commit or pull request, after the lookup of a run `name` has failed with `error`.

    Raise that error if `name` is neither, and NotFound if nothing is known about it.
    """
    if error.exit_code not in (NOT_FOUND, USAGE):
        raise error
    pull = _PULL_REQUEST.fullmatch(name)
    try:
        commit = "" if pull else resolve_commit(name)
    except UserError:
        raise error from None
    repositories, clone = fetch_reasons(client, commit), find_clone()
    if pull and pull[1]:
        own = {item["repository"] for item in repositories if matches_tail(pull[1], item["repository"])}
    else:
        own = clone.find_repositories(client.repositories()["repositories"]) if clone else set[str]()
    filters = {"repository": min(own) if len(own) == 1 else "", "event": "pull_request"} if pull else {"commit": commit}
    rows = select_pushed_runs(client.run_rows(ROWS_MAX, **filters)["rows"])
    if pull:  # its number means something else in every repository
        is_named = bool(own or pull[1] or (clone and clone.query("remote")))
        repositories = [item for item in repositories if item["repository"] in own or not is_named]
        rows, repositories = _select_pull_request(rows, repositories, int(pull[2]))
    is_known = bool(rows) or any(item["changes"] for item in repositories)
    may_be_own = not is_known and (pull or (clone and clone.query("cat-file", "-t", commit)))
    shown = [
        item
        for item in repositories
        if item["changes"] or (may_be_own and item["problem"] and item["repository"] in own)
    ]
    if not is_known and not may_be_own:
        raise error
    if not rows and not shown:
        hint = _HINT if own or clone is None else "no machine polls this repository; run `coterie repository add`"
        raise NotFound(flatten_line(f"no poller has recorded a run or a reason for {name[:80]}"), hint)
    return CommitExplanation(rows, shown)


def _select_pull_request(
    rows: Sequence[RunRowDocument], repositories: Sequence[RepositoryReasonsDocument], number: int
) -> tuple[list[RunRowDocument], list[RepositoryReasonsDocument]]:
    """Return the runs and reasons of the newest commit of a pull request."""
    selected: list[RunRowDocument] = []
    for item in repositories:
        runs = [row for row in rows if (row["repository"], row["pull_request"]) == (item["repository"], number)]
        changes = [change for change in item["changes"] if change["pull_request"] == number]
        seen = [(row["submitted_at"], row["head"]) for row in runs] + [(one["at"], one["commit"]) for one in changes]
        _, head = max(seen, default=("", ""))
        selected += [row for row in runs if row["head"] == head]
        item["changes"] = [change for change in changes if change["commit"] == head]
    return selected, list(repositories)
