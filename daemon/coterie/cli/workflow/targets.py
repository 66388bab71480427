"""Resolves RUN: a run of the coterie, an execution of this machine's engine, or a run that was kept here alone."""

from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from coterie.cli.options import client_of
from coterie.cli.render.formatting import EXECUTION_CHARS, EXECUTION_PREFIX, short_run
from coterie.client.calls.client import Client, DaemonNotRunning, Refused
from coterie.formats.documents import ExecutionDocument, RunDocument, RunOrExecutionDocument
from coterie.local.store.directories import matching
from coterie_protocols.errors import NotFound, UserError, names_like, some

if TYPE_CHECKING:
    from typing_extensions import TypeIs

NOT_FOUND = 5
USAGE = 2
NOT_THERE = (NOT_FOUND, DaemonNotRunning.exit_code)
HTTP_NOT_FOUND = 404
LAST = "last"
LOOKED_THROUGH = (20, 1000)
"""The numbers of newest runs that are searched for one of this machine's, first few and then many."""


class OnlyForExecutions(UserError):
    """The command has a meaning for executions alone."""

    code = "for-executions"


def is_execution(document: RunOrExecutionDocument) -> "TypeIs[ExecutionDocument]":
    """Is it coterie.execution/1? Else it is coterie.run/1."""
    return document["schema"] == "coterie.execution/1"


def find_run(socket: Path | None, name: str) -> tuple[Client, RunOrExecutionDocument]:
    """Finds a run, and the client that has it: also one that `coterie run` kept here, for which no daemon is needed.

    Raises what `find_target` does, and DaemonNotRunning.
    """
    return find_run_with(client_of(socket), name)


def find_run_with(client: Client, name: str) -> tuple[Client, RunOrExecutionDocument]:
    """Finds a run as `find_run` does, with the client of a daemon."""
    if not matching(name):
        return client, find_target(client, name)
    from coterie.cli.local.local_client import LocalClient

    local = LocalClient()
    if name == LAST or (names_execution(name) and len(name) < EXECUTION_CHARS):  # ids of one day begin alike
        try:
            there = _known(client, name)
        except (DaemonNotRunning, NotFound, Refused) as error:
            if error.exit_code not in NOT_THERE:
                raise
        else:
            if name != LAST or created_at(there) > created_at(local.find(name)):
                return client, there
    return local, local.find(name)


def find_target(client: Client, name: str) -> RunOrExecutionDocument:
    """The run or the execution of that name; what no run matches may name a workflow, meaning its newest execution.

    `last` is the newest that this machine began. Raises Refused, with what was said of runs where neither is found,
    and UserError for a run that `coterie run` kept here.
    """
    try:
        found = _known(client, name)
    except (DaemonNotRunning, NotFound, Refused) as error:
        if error.exit_code not in NOT_THERE or not matching(name):
            if isinstance(error, DaemonNotRunning) and matching(LAST):
                error.hint += f"; no run of this machine alone begins with {name!r}: coterie list shows them"
            raise
        if name == LAST:
            error.hint += "; to go on with the last run of this machine alone: coterie workflow run --resume last"
            raise
    else:
        if name != LAST or not (here := matching(name)) or created_at(found) > created_at(_kept_here(name)):
            return found
        name = here[0].id
    raise UserError(
        f"{name} ran on this machine alone, not on the coterie",
        f"stop it by Ctrl-C in its terminal; run again what failed: coterie workflow run --resume {name}",
    )


def _kept_here(name: str) -> RunOrExecutionDocument:
    from coterie.cli.local.local_client import LocalClient

    return LocalClient().find(name)


def _known(client: Client, name: str) -> RunOrExecutionDocument:
    if name == LAST:
        return _last(client)
    if names_execution(name):
        return client.execution(name)
    try:
        return client.run(name)
    except Refused as refused:
        if refused.exit_code != NOT_FOUND:
            raise
        return _newest_of_workflow(client, name, refused)


def names_execution(name: str) -> bool:
    """Can it be nothing else than an execution?"""
    return name.startswith((EXECUTION_PREFIX, "@"))


def find_execution(client: Client, name: str, verb: str) -> ExecutionDocument:
    """The execution of that name. Raises OnlyForExecutions for a run of the coterie, Refused where there is neither."""
    document = find_target(client, "@last" if name == LAST else name)
    if not is_execution(document):
        _for_executions(document, verb)
    return document


def find_job(run: RunDocument, wanted: str) -> str:
    """The id of the job that `wanted` names: its id, its unique beginning. Raises NotFound."""
    ids: list[str] = [job["id"] for job in run["jobs"]]
    found = [wanted] if wanted in ids else [each for each in ids if each.startswith(wanted)]
    if len(found) == 1:
        return found[0]
    if found:
        raise NotFound(f"{wanted!r} may be any of: {some(found)}", "give the whole id, in quotes")
    raise NotFound(f"the run has no job {wanted!r}", names_like(wanted, ids))


def executions_of(client: Client, limit: int) -> list[ExecutionDocument]:
    """The newest executions."""
    try:
        return client.executions(limit)
    except Refused as refused:
        if refused.problem.get("status") == HTTP_NOT_FOUND:
            return []  # a daemon of an earlier version knows no executions
        raise


def _last(client: Client) -> RunOrExecutionDocument:
    """The newest of its runs and executions: those of other members are not what anybody means by it."""
    here = client.status()["peer"]
    for limit in LOOKED_THROUGH:
        own = [run for run in client.runs(limit)["runs"] if run["submitter"] == here][:1]
        if own:
            break
    found: list[RunOrExecutionDocument] = [*own, *executions_of(client, 1)]
    if not found:
        raise NotFound("no run was started from this machine yet", "those of others: coterie list")
    return max(found, key=created_at)


def id_of(document: RunOrExecutionDocument) -> str:
    """Returns the id of a run or an execution."""
    return document["id"] if is_execution(document) else document["run"]


def created_at(document: RunOrExecutionDocument) -> str:
    """Returns the time at which a run was submitted or an execution was created."""
    return document["created_at"] if is_execution(document) else document["submitted_at"]


def _newest_of_workflow(client: Client, name: str, refused: Refused) -> ExecutionDocument:
    try:
        return client.execution(name)
    except Refused as second:
        if second.exit_code not in (NOT_FOUND, USAGE):
            raise
    raise refused from None


def _for_executions(run: RunDocument, verb: str) -> NoReturn:
    name = short_run(run["run"])
    raise OnlyForExecutions(
        f"{verb} is for executions (ids that begin with {EXECUTION_PREFIX}); {name} is a run of the coterie",
        f"what there is for runs: coterie workflow status, watch, logs, explain, rerun, cancel {name}",
    )
