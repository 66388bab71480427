"""Workflows that run on the coterie of a running daemon."""

import json
from collections.abc import Callable, Mapping
from datetime import datetime
from pathlib import Path
from typing import Any, Final

from coterie.client.calls.client import Client
from coterie.client.calls.connection import RequestRejected
from coterie.client.client import Client as Handles
from coterie.formats.documents import MemberDocument, RunDocument
from coterie.p2p.workflows import WorkflowStatus, WorkflowTask, ensure_workflow_file
from coterie.system.input_files import read_workflow_text
from coterie_protocols.clock.op_limits import truncate_reason
from coterie_protocols.results import is_failed_job
from coterie_protocols.scheduling.claims.workers import TASK_EVENT
from coterie_protocols.workflow.expressions.values import fold_case
from coterie_protocols.workflow.syntax.parser import parse_workflow_untrusted

LISTED_MAX: Final = 1000

_STATUS: Final = {
    "queued": WorkflowStatus.PENDING,
    "running": WorkflowStatus.IN_PROGRESS,
    "success": WorkflowStatus.COMPLETED,
    "failure": WorkflowStatus.FAILED,
    "cancelled": WorkflowStatus.CANCELLED,
}


class DaemonRuns:
    """Access to the runs of a daemon's coterie.

    `local_name` is this program's name for the daemon's machine. It applies only to runs for which `is_own` is true.
    """

    def __init__(self, client: Client, local_name: str, is_own: Callable[[str], bool]) -> None:
        self._is_own = is_own
        self._client = client
        self._local_name = local_name

    def submit(self, workflow: str | Path, inputs: Mapping[str, Any], priority: float) -> tuple[str, str]:
        """Submit a workflow, given as a path or YAML text. Return the run ID and a warning about ignored inputs.

        Raise UserError if the coterie cannot run the workflow.
        """
        with ensure_workflow_file(workflow) as file:
            return self._submit(file, inputs, priority)

    def _submit(self, file: Path, inputs: Mapping[str, Any], priority: float) -> tuple[str, str]:
        from coterie.cli.options import is_engine_workflow

        if is_engine_workflow(file):
            return Handles(self._client.path).submit(file, inputs, priority=priority, placement="job").id, ""
        from coterie.cli.workflow.submission import submit_file

        parsed, _ = parse_workflow_untrusted(read_workflow_text(file))
        declared = {fold_case(name) for name in parsed.inputs} if parsed else set[str]()
        unknown = [name for name in inputs if fold_case(str(name)) not in declared]
        assignments = [f"{name}={format_input(value)}" for name, value in inputs.items() if name not in unknown]
        run = submit_file(self._client, file, inputs=assignments, priority=priority)["run"]
        names = ", ".join(map(repr, unknown))
        return str(
            run
        ), f"the workflow has no input {names}; the run does not receive undeclared inputs" if names else ""

    def list_workflows(self) -> list[WorkflowTask]:
        """Return the latest LISTED_MAX runs, oldest first."""
        runs = [run for run in self._client.runs(LISTED_MAX)["runs"] if run["event"] != TASK_EVENT]
        members = self._client.members()["members"] if runs else []
        return [self._to_workflow(run, members) for run in reversed(runs)]

    def find(self, id: str) -> WorkflowTask | None:
        """Find a run by its full ID."""
        if not id:
            return None
        try:
            run = self._client.run(id)
        except RequestRejected:
            return None
        is_match = run["run"] == id and run["event"] != TASK_EVENT
        return self._to_workflow(run, self._client.members()["members"]) if is_match else None

    def cancel(self, id: str, reason: str) -> None:
        """Request cancellation of a run."""
        self._client.cancel(id, truncate_reason(reason))

    def get_peer_names(self) -> dict[str, str]:
        """Return the members' names by peer ID, this machine first."""
        return _index_names(self._client.members()["members"], self._local_name)

    def _to_workflow(self, run: RunDocument, members: list[MemberDocument]) -> WorkflowTask:
        names = _index_names(members, self._local_name if self._is_own(run["run"]) else "")
        jobs = run["jobs"]
        peers = [job["peer"] for job in jobs if job["peer"]]
        start_times = [job["started_at"] for job in jobs if job["started_at"]]
        outputs = {job["id"]: job["outputs"] for job in jobs if job["outputs"]}
        failed = [
            f"{job['id']}: {job['reason'] or 'failed'}" for job in jobs if is_failed_job(job["status"], job["reason"])
        ]
        return WorkflowTask(
            workflow_id=run["run"],
            name=run["workflow"],
            priority=run["priority"],
            status=_STATUS[run["status"]],
            assigned_peer=names.get(peers[0], peers[0]) if peers else None,
            created_at=_parse_timestamp(run["submitted_at"]),
            started_at=_parse_timestamp(min(start_times, default=None)),
            completed_at=_parse_timestamp(run["ended_at"]),
            result=outputs or None,
            error="; ".join(failed) or None,
        )


def _index_names(members: list[MemberDocument], local_name: str) -> dict[str, str]:
    return {member["peer"]: (member["state"] == "self" and local_name) or member["name"] for member in members}


def format_input(value: object) -> str:
    """Format an input value as GitHub Actions does, for example `true` instead of `True`."""
    return value if isinstance(value, str) else json.dumps(value, default=str)


def _parse_timestamp(time: str | None) -> float | None:
    return None if time is None else datetime.fromisoformat(time).timestamp()
