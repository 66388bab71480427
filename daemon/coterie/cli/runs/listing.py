"""`coterie workflow list`."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

import click

from coterie.cli.local.local_client import LocalClient
from coterie.cli.options import daemon_options, get_client, web_option
from coterie.cli.render.output import print_json, print_message
from coterie.cli.render.run_list import (
    ListedRun,
    describe_execution,
    describe_failure,
    describe_row,
    describe_run,
    get_local_source,
    print_runs,
)
from coterie.cli.runs.list_filters import (
    IS_FULL_NAME,
    filter_options,
    matches_filters,
    matches_repository,
    parse_filters,
)
from coterie.cli.runs.pages import open_page
from coterie.cli.runs.targets import is_execution, warn_only_local
from coterie.client.calls.client import Client, DaemonNotRunning
from coterie.formats.documents import RunOrExecutionDocument, RunRowDocument
from coterie_protocols.errors import UserError

LIMIT_MAX: Final = 1000
PAGE_ROWS: Final = 200
OTHERS_SHARE: Final = 4
"""Inside a clone, up to one row in this many is reserved for the runs of other repositories."""


@click.command("list", epilog="Example:  coterie workflow list --branch main --status failure")
@daemon_options
@click.option(
    "-L", "--limit", default=20, show_default=True, type=click.IntRange(1, LIMIT_MAX), help="Maximum number of runs."
)
@filter_options
@click.option("--deployments", is_flag=True, help="Show what one repository has deployed to each environment instead.")
@click.option("--timings", is_flag=True, help="Show the trends of queue time and run time of one repository instead.")
@web_option
def list_(
    socket: Path | None, as_json: bool, limit: int, web: bool, deployments: bool, timings: bool, **options: str | None
) -> None:
    """List runs, newest first.

    Inside a clone, the runs of its repository come first, except with --json or --repo.

    Includes the coterie's runs, this machine's executions, and the local runs of `coterie run`. Local runs are listed
    even without a daemon. With --json, executions are in `executions`, and local runs and executions in `local`.
    """
    filters, client = parse_filters(options), get_client(socket)
    if deployments or timings:
        if (deployments and timings) or filters.keys() - {"repository"}:
            raise UserError(
                "--deployments and --timings cannot be combined with each other, or with filters except --repo"
            )
        _show_repository(client, filters, "deployments" if deployments else "timings", web, as_json)
        return
    searched = LIMIT_MAX if filters else limit
    all_local = LocalClient().list_newest(searched)
    if all_local or "repository" in filters:
        filters |= _resolve_repositories(client, all_local, filters)
    if web:
        open_page(client, f"/runs?{urlencode(_build_query(filters))}".rstrip("?"), as_json)
        return
    local = [document for document in all_local if matches_filters(document, filters)][:limit]
    first = [] if "repository" in filters else list(filter(_is_from_working_directory, local))
    own_local, other_local = list(map(_describe, first)), [_describe(item) for item in local if item not in first]
    try:
        executions = [item for item in client.executions(searched) if matches_filters(item, filters)][:limit]
    except DaemonNotRunning as error:
        if not all_local:
            raise
        warn_only_local(error)
        if as_json:
            print_json({"runs": [], "schema": "coterie.runs/1", "executions": [], "local": local})
        else:
            _print_list(own_local, other_local, limit, filters)
        return
    if as_json:
        print_json({**_fetch_runs(client, limit, filters), "executions": executions, "local": local})
        return
    own, others = _describe_runs(client, limit, filters)
    _print_list([*own, *own_local], [*others, *map(_describe, executions), *other_local], limit, filters)


def _show_repository(client: Client, filters: Mapping[str, Any], report: str, web: bool, as_json: bool) -> None:
    from coterie.cli.runs.repository_reports import print_deployments, print_timings, select_repository

    repository = select_repository(client, _resolve_repositories(client, [], filters)["repository"] if filters else "")
    if web:
        open_page(client, f"/{report}?{urlencode({'repository': repository})}", as_json)
    else:
        (print_deployments if report == "deployments" else print_timings)(client, repository, as_json)


def _resolve_repositories(
    client: Client, local: Sequence[RunOrExecutionDocument], filters: Mapping[str, Any]
) -> dict[str, Any]:
    """Update the repository names of the `local` runs, and return the filters for `--repo`."""
    from coterie.cli.runs.list_repositories import name_local_runs, resolve_repository
    from coterie.cli.runs.recorded_names import refresh_recorded_names

    recorded = refresh_recorded_names(client)
    local_names = name_local_runs(local, recorded)
    if "repository" not in filters:
        return {}
    name, is_full_name = resolve_repository(client, filters["repository"], recorded, local_names)
    return {"repository": name, IS_FULL_NAME: is_full_name}


def _build_query(filters: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in filters.items() if name != IS_FULL_NAME}


def _fetch_runs(client: Client, limit: int, filters: Mapping[str, Any]) -> dict[str, Any]:
    """Return the runs of the coterie. Like a local run, each has a `failure` that explains its first failed job."""
    rows = _fetch_rows(client, limit, filters)
    runs = [client.run(row["run"]) for row in rows] if filters else client.runs(limit)["runs"]
    rows_by_run = {row["run"]: row for row in rows}
    described = [{**run, **describe_failure(run, rows_by_run.get(run["run"]))} for run in runs]
    return {"runs": described, "schema": "coterie.runs/1"}


def _fetch_rows(client: Client, limit: int, filters: Mapping[str, Any]) -> list[RunRowDocument]:
    rows: list[RunRowDocument] = []
    before: str | None = ""
    while before is not None and len(rows) < limit:
        page = client.run_rows(min(limit - len(rows), PAGE_ROWS), before=before, **_build_query(filters))
        matches = [row for row in page["rows"] if matches_repository(row["repository"], filters)]
        # The daemon returns longer names only if none of its runs has the full name, so later pages have none either.
        rows, before = rows + matches, page["next"] if matches else None
    return rows


def _describe_runs(client: Client, limit: int, filters: Mapping[str, Any]) -> tuple[list[ListedRun], list[ListedRun]]:
    """Return the runs of the working directory's repository, and the other runs of the coterie."""
    rows = _fetch_rows(client, limit, filters)
    own = _fetch_own_rows(client, rows, limit, filters)
    own_ids = {row["run"] for row in own}
    return list(map(describe_row, own)), [describe_row(row) for row in rows if row["run"] not in own_ids]


def _fetch_own_rows(
    client: Client, rows: Sequence[RunRowDocument], limit: int, filters: Mapping[str, Any]
) -> list[RunRowDocument]:
    from coterie.cli.runs.clone import find_clone
    from coterie.source.git.repository_names import find_hosted_name, find_repository_names

    if not rows or "repository" in filters or (clone := find_clone()) is None:
        return []
    names = clone.identify(rows)
    if not names and len(rows) == limit:  # its runs may be older than the others
        names = clone.identify(client.run_rows(PAGE_ROWS)["rows"])
        names = names or {find_hosted_name(find_repository_names(clone.directory))} - {""}
    return [
        row
        for name in names
        for row in _fetch_rows(client, limit, {**filters, "repository": name})
        if row["repository"] == name
    ]


def _is_from_working_directory(document: RunOrExecutionDocument) -> bool:
    source = get_local_source(document)
    try:
        return source is not None and Path.cwd().is_relative_to(source["directory"])
    except FileNotFoundError:  # the working directory was deleted
        return False


def _describe(document: RunOrExecutionDocument) -> ListedRun:
    return describe_execution(document) if is_execution(document) else describe_run(document)


def _print_list(own: Sequence[ListedRun], others: Sequence[ListedRun], limit: int, filters: Mapping[str, Any]) -> None:
    own, others = (sorted(runs, key=lambda run: run.submitted, reverse=True) for runs in (own, others))
    if runs := [*own[: limit - min(len(others), limit // OTHERS_SHARE)], *others][:limit]:
        print_runs(runs)
    elif filters:
        print_message("no runs match the filters")
    else:
        print_message("no runs yet; submit one: coterie submit FILE --watch")
