"""Resolve RUN to a run of the coterie, an execution in this machine's daemon, or a local run."""

from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from coterie.app.local.store.directories import find_matching_runs
from coterie.cli.options import get_client
from coterie.cli.render.formatting import EXECUTION_CHARS, EXECUTION_PREFIX, map_job_names, shorten_run_id
from coterie.cli.render.output import print_message
from coterie.cli.render.terminal_text import flatten_line
from coterie.client.calls.client import Client, DaemonNotRunning, RequestRejected
from coterie.client.calls.connection import OptionalRoute
from coterie.formats.documents import ExecutionDocument, RunDocument, RunOrExecutionDocument
from coterie.formats.short_names import match_named_jobs, name_run, parse_run_name
from coterie_protocols.errors import NotFound, UserError, format_truncated_list, suggest_names

if TYPE_CHECKING:
    from typing_extensions import TypeIs

    from coterie.features.exec.documents import ExecRunDocument

NOT_FOUND = 5
USAGE = 2
MISSING_EXIT_CODES = (NOT_FOUND, DaemonNotRunning.exit_code)
LAST = "last"
SEARCH_LIMITS = (20, 1000)
"""The successive limits on the number of recent runs to search for a run that this machine submitted."""


class ExecutionRequired(UserError):
    """The command applies only to executions."""

    code = "for-executions"


def is_execution(document: RunOrExecutionDocument) -> "TypeIs[ExecutionDocument]":
    """Return whether the document is a coterie.execution/1 rather than a coterie.run/1."""
    return document["schema"] == "coterie.execution/1"


def find_run(socket: Path | None, name: str) -> tuple[Client, RunOrExecutionDocument]:
    """Return the client that has the run, and the run. Local runs are found without a daemon.

    Raise the errors of `find_target`, or DaemonNotRunning.
    """
    return find_run_with(get_client(socket), name)


def find_run_with(client: Client, name: str) -> tuple[Client, RunOrExecutionDocument]:
    """Find a run like `find_run`, using an existing daemon client."""
    name = resolve_run_number(client, name)
    if not find_matching_runs(name):
        return client, find_target(client, name)
    from coterie.cli.local.local_client import LocalClient

    local = LocalClient()
    if name == LAST or (
        is_execution_name(name) and len(name) < EXECUTION_CHARS
    ):  # IDs from the same day share a prefix
        try:
            daemon_run = _find_in_daemon(client, name)
        except (DaemonNotRunning, NotFound, RequestRejected) as error:
            if error.exit_code not in MISSING_EXIT_CODES:
                raise
            if name == LAST and isinstance(error, DaemonNotRunning):
                warn_only_local(error)
        else:
            if name != LAST or get_creation_time(daemon_run) > get_creation_time(local.find(name)):
                return client, daemon_run
    return local, local.find(name)


def warn_only_local(error: DaemonNotRunning) -> None:
    """The daemon may have newer runs than those that the command is about to show."""
    print_message(f"{error.message}; showing only local runs")


def find_run_to_explain(client: Client, name: str) -> tuple[Client, RunOrExecutionDocument]:
    """Find a run like `find_run_with`, except that `#5` is a pull request."""
    if name.startswith("#"):
        raise NotFound(f"run {name!r} not found", "see: coterie list")
    return find_run_with(client, name)


def resolve_run_number(client: Client, name: str) -> str:
    """Return the ID of the run that a name such as `5` or `CI #5` means, and any other name unchanged."""
    run_name = parse_run_name(name)
    if run_name is None:
        return name
    from coterie.cli.runs.run_numbers import find_numbered_run

    return find_numbered_run(client, run_name)


def fetch_run_title(client: Client, run: RunDocument) -> str:
    """Return a name such as `CI #5 of github.com/acme/app`, with which a command says what it has changed."""
    row = client.run_row(run["run"])
    title = name_run(row["workflow"], row["run_number"])
    if row["repository"]:
        title += f" of {row['repository']}"
    return flatten_line(title)


def find_target(client: Client, name: str) -> RunOrExecutionDocument:
    """Return the daemon's run or execution `name`. A workflow name selects that workflow's newest execution.

    `last` selects the newest run or execution started from this machine. If nothing matches, raise the error from the
    daemon's run lookup. Raise UserError if `name` is a local run.
    """
    name = resolve_run_number(client, name)
    try:
        target = _find_in_daemon(client, name)
    except (DaemonNotRunning, NotFound, RequestRejected) as error:
        if error.exit_code not in MISSING_EXIT_CODES or not find_matching_runs(name):
            if isinstance(error, DaemonNotRunning) and find_matching_runs(LAST):
                error.hint += f"; no local run starts with {name!r} either (see `coterie list`)"
            raise
        if name == LAST:
            error.hint += "; to resume the last local run: coterie run --resume last"
            raise
    else:
        if (
            name != LAST
            or not (local_matches := find_matching_runs(name))
            or get_creation_time(target) > get_creation_time(_find_local(name))
        ):
            return target
        name = local_matches[0].id
    raise UserError(
        f"{name} is a local run, not a run of the coterie",
        f"stop it with Ctrl-C in its terminal, or rerun its failed jobs: coterie run --resume {name}",
    )


def _find_local(name: str) -> RunOrExecutionDocument:
    from coterie.cli.local.local_client import LocalClient

    return LocalClient().find(name)


def _find_in_daemon(client: Client, name: str) -> RunOrExecutionDocument:
    if name == LAST:
        return _find_last(client)
    if is_execution_name(name):
        return client.execution(name)
    try:
        return client.run(name)
    except RequestRejected as error:
        if error.exit_code != NOT_FOUND:
            raise
        return _find_named_command(client, name) or _find_newest_execution(client, name, error)


def _find_named_command(client: Client, name: str) -> RunDocument | None:
    """Return the latest run of `coterie exec --name`, as `coterie output` does."""
    with OptionalRoute():
        found: ExecRunDocument = client.get("/v1/exec", name=name)
        if found["run"]:
            return client.run(found["run"])
    return None


def is_execution_name(name: str) -> bool:
    """Return whether the name can only refer to an execution."""
    return name.startswith((EXECUTION_PREFIX, "@"))


def find_execution(client: Client, name: str, verb: str) -> ExecutionDocument:
    """Return the execution `name`. Raise ExecutionRequired for a run, or the daemon's error if nothing matches."""
    document = find_target(client, "@last" if name == LAST else name)
    if not is_execution(document):
        _raise_execution_required(document, verb)
    return document


def find_job(run: RunDocument, name: str) -> str:
    """Return the ID of the only job that `name` selects. Raise NotFound otherwise."""
    matches = find_jobs(run, name)
    if len(matches) > 1:
        raise NotFound(
            f"{name!r} is ambiguous; it matches {format_truncated_list(matches)}", "pass the full job ID in quotes"
        )
    return matches[0]


def find_jobs(run: RunDocument, name: str) -> list[str]:
    """Return the IDs of the jobs that an ID or a short name selects. Raise NotFound if there are none."""
    names = map_job_names(run)
    if matches := match_named_jobs(name, names):
        return matches
    raise NotFound(f"the run has no job {name!r}", suggest_names(name, list(names)))


def _find_last(client: Client) -> RunOrExecutionDocument:
    """Return the newest run or execution started from this machine, ignoring those of other members."""
    local_peer = client.status()["peer"]
    for limit in SEARCH_LIMITS:
        own_runs = [run for run in client.runs(limit)["runs"] if run["submitter"] == local_peer][:1]
        if own_runs:
            break
    candidates: list[RunOrExecutionDocument] = [*own_runs, *client.executions(1)]
    if not candidates:
        raise NotFound("no run has been started from this machine yet", "to see other machines' runs: coterie list")
    return max(candidates, key=get_creation_time)


def get_target_id(document: RunOrExecutionDocument) -> str:
    """Return the ID of a run or an execution."""
    return document["id"] if is_execution(document) else document["run"]


def get_creation_time(document: RunOrExecutionDocument) -> str:
    """Return when a run was submitted or an execution was created."""
    return document["created_at"] if is_execution(document) else document["submitted_at"]


def _find_newest_execution(client: Client, name: str, error: RequestRejected) -> ExecutionDocument:
    try:
        return client.execution(name)
    except RequestRejected as execution_error:
        if execution_error.exit_code not in (NOT_FOUND, USAGE):
            raise
    raise error from None


def _raise_execution_required(run: RunDocument, verb: str) -> NoReturn:
    name = shorten_run_id(run["run"])
    raise ExecutionRequired(
        f"{verb} applies only to executions (IDs that start with {EXECUTION_PREFIX}), but {name} is a run",
        f"runs support: coterie status, watch, logs, explain, rerun, cancel {name}",
    )
