"""Finds the run that a name such as `5`, `#5` or `CI #5` means, within the repository of the working directory."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from coterie.app.local.store.directories import iter_local_runs
from coterie.app.local.store.views import describe_run
from coterie.cli.render.formatting import shorten_run_id
from coterie.cli.render.run_list import format_run_name
from coterie.cli.render.terminal_text import flatten_line
from coterie.cli.runs.clone import Clone, find_clone
from coterie.cli.runs.list_repositories import resolve_repository
from coterie.cli.runs.recorded_names import refresh_recorded_names
from coterie.client.calls.client import Client, DaemonNotRunning
from coterie.formats.documents import RunRowDocument
from coterie.formats.short_names import RunName, name_run
from coterie_protocols.errors import NotFound, UserError, format_truncated_list

PAGE_ROWS: Final = 200


class Candidate(NamedTuple):
    run: str
    description: str


def find_numbered_run(client: Client, name: RunName) -> str:
    """Return the ID of the only local run or run of the coterie with this name. Raise NotFound otherwise."""
    clone = find_clone()
    candidates = list(_iter_local_runs(clone, name))
    try:
        candidates += _iter_coterie_runs(client, clone, name)
    except DaemonNotRunning:
        if not candidates:
            raise
    return _select(candidates, clone, name)


def find_numbered_local_run(name: RunName) -> str:
    """Like `find_numbered_run`, but only for local runs."""
    clone = find_clone()
    return _select(list(_iter_local_runs(clone, name)), clone, name)


def _select(candidates: Sequence[Candidate], clone: Clone | None, name: RunName) -> str:
    title = flatten_line(f"{name.workflow} #{name.number}").strip()
    if not candidates:
        scope = " in this repository" if clone else ""
        raise NotFound(f"no recent run{scope} is {title}", "pass the run's ID; see: coterie list")
    if len(candidates) > 1:
        choices = [flatten_line(f"{shorten_run_id(run)} ({description})") for run, description in candidates]
        raise NotFound(f"{title} is ambiguous; it matches {format_truncated_list(choices)}", "pass one of these IDs")
    return candidates[0].run


def _iter_local_runs(clone: Clone | None, name: RunName) -> Iterator[Candidate]:
    work_trees = clone.query("rev-parse", "--show-toplevel") if clone else ["/"]
    for run in iter_local_runs():
        if not run.is_actions_run():
            continue
        try:
            document = describe_run(run)
        except UserError:  # no screen shows a number for a corrupt run
            continue
        directory = Path(document["source"]["directory"])
        is_in_scope = any(directory.is_relative_to(tree) for tree in work_trees)
        if is_in_scope and name.matches(document["workflow"], document["run_number"], attempt=1):
            yield Candidate(run.id, f"{name_run(document['workflow'], name.number)}, local run")


def _iter_coterie_runs(client: Client, clone: Clone | None, name: RunName) -> Iterator[Candidate]:
    repositories = sorted(_identify_repositories(client, clone)) if clone else [""]
    for repository in repositories:
        for row in _iter_rows(client, repository, name):
            description = format_run_name(row)
            if row["repository"]:
                description += f" of {row['repository']}"
            yield Candidate(row["run"], description)


def _identify_repositories(client: Client, clone: Clone) -> set[str]:
    """Return the names that the clone's runs have. Commits decide only if no name does, because forks share them."""
    submitted_name, _ = resolve_repository(client, ".", refresh_recorded_names(client), set())
    added_names = clone.find_repositories(client.repositories()["repositories"])
    names = {name.lower() for name in (submitted_name, *added_names) if name}
    if added_names or clone.query("remote") == []:
        return names
    newest = client.run_rows(1, repository=submitted_name)["rows"]
    if any(row["repository"] == submitted_name for row in newest):
        return names
    return clone.identify(client.run_rows(PAGE_ROWS)["rows"])


def _iter_rows(client: Client, repository: str, name: RunName) -> Iterator[RunRowDocument]:
    """Yield the matching runs. The daemon's filters also accept partial names, and ignore the attempt."""
    before: str | None = ""
    while before is not None:
        page = client.run_rows(
            PAGE_ROWS,
            repository=repository,
            workflow=name.workflow,
            number=name.number,
            latest_attempts=name.attempt is None,
            before=before,
        )
        for row in page["rows"]:
            is_in_scope = repository in ("", row["repository"])
            if is_in_scope and name.matches(row["workflow"], row["run_number"], row["run_attempt"]):
                yield row
        before = page["next"]
