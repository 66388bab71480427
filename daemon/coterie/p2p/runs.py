"""Workflows that the coterie of a running daemon carries out by itself."""

import json
from collections.abc import Mapping
from datetime import datetime
from pathlib import Path
from typing import Any, Final

from coterie.client.calls.client import Client
from coterie.client.calls.connection import Refused
from coterie.client.client import Client as Handles
from coterie.formats.documents import RunDocument
from coterie.p2p.workflows import WorkflowStatus, WorkflowTask, as_file
from coterie.system.given_file import workflow_text
from coterie_protocols.clock.op_limits import shortened_reason
from coterie_protocols.scheduling.workers import TASK_EVENT
from coterie_protocols.workflow.parser import parse_workflow_untrusted

LISTED_MAX: Final = 1000

_STATUS: Final = {
    "queued": WorkflowStatus.PENDING,
    "running": WorkflowStatus.IN_PROGRESS,
    "success": WorkflowStatus.COMPLETED,
    "failure": WorkflowStatus.FAILED,
    "cancelled": WorkflowStatus.CANCELLED,
}


class Runs:
    """The runs of a daemon's coterie. `me` is the name that this program has for the daemon's machine."""

    def __init__(self, client: Client, me: str) -> None:
        self._client = client
        self._me = me

    def submit(self, workflow: str | Path, inputs: Mapping[str, Any], priority: float, strict: bool) -> tuple[str, str]:
        """Submits a workflow file, or the text of one; returns the run's id, and what was left out.

        Raises UserError for what the coterie can't run; where it is `strict`, for inputs that the workflow lacks too.
        """
        with as_file(workflow) as file:
            return self._submit(file, inputs, priority, strict)

    def _submit(self, file: Path, inputs: Mapping[str, Any], priority: float, strict: bool) -> tuple[str, str]:
        from coterie.cli.options import is_engine_workflow

        if is_engine_workflow(file):
            return Handles(self._client.path).submit(file, inputs, priority=priority, placement="job").id, ""
        from coterie.cli.workflow.submission import submit_file

        read, _ = parse_workflow_untrusted(workflow_text(file))
        unknown = [] if strict else [name for name in inputs if read is None or name not in read.inputs]
        given = [f"{name}={input_text(value)}" for name, value in inputs.items() if name not in unknown]
        run = submit_file(self._client, file, inputs=given, priority=priority)["run"]
        return str(run), f"the workflow has no input {', '.join(map(repr, unknown))}" if unknown else ""

    def all(self) -> list[WorkflowTask]:
        """The newest LISTED_MAX, the oldest first."""
        found = [run for run in self._client.runs(LISTED_MAX)["runs"] if run["event"] != TASK_EVENT]
        names = self.peers() if found else {}
        return [self._seen(run, names) for run in reversed(found)]

    def find(self, id: str) -> WorkflowTask | None:
        """One run by its whole id."""
        if not id:
            return None
        try:
            run = self._client.run(id)
        except Refused:
            return None
        return self._seen(run, self.peers()) if run["run"] == id and run["event"] != TASK_EVENT else None

    def cancel(self, id: str, reason: str) -> None:
        """Asks for the end of a run."""
        self._client.cancel(id, shortened_reason(reason))

    def peers(self) -> dict[str, str]:
        """The names of the members by peer id, this machine first."""
        members = self._client.members()["members"]
        return {each["peer"]: self._me if each["state"] == "self" else each["name"] for each in members}

    def _seen(self, run: RunDocument, names: Mapping[str, str]) -> WorkflowTask:
        jobs = run["jobs"]
        peers = [job["peer"] for job in jobs if job["peer"]]
        began = [job["started_at"] for job in jobs if job["started_at"]]
        outputs = {job["id"]: job["outputs"] for job in jobs if job["outputs"]}
        failed = [f"{job['id']}: {job['reason'] or 'failed'}" for job in jobs if job["status"] == "failure"]
        return WorkflowTask(
            workflow_id=run["run"],
            name=run["workflow"],
            priority=run["priority"],
            status=_STATUS[run["status"]],
            assigned_peer=names.get(peers[0], peers[0]) if peers else None,
            created_at=_seconds(run["submitted_at"]),
            started_at=_seconds(min(began, default=None)),
            completed_at=_seconds(run["ended_at"]),
            result=outputs or None,
            error="; ".join(failed) or None,
        )


def input_text(value: object) -> str:
    """An input as GitHub Actions has it: true, not True."""
    return value if isinstance(value, str) else json.dumps(value, default=str)


def _seconds(time: str | None) -> float | None:
    return None if time is None else datetime.fromisoformat(time).timestamp()
