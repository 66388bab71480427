"""The `coterie top` document, and the rows shared by its static and live views."""

from collections.abc import Iterable
from typing import Literal, TypedDict

from coterie.cli.render.execution_table import format_step_progress
from coterie.cli.render.formatting import (
    format_age,
    format_count,
    format_run_time,
    get_job_name,
    map_peer_names,
    shorten_run_id,
)
from coterie.client.calls.client import Client
from coterie.formats.documents import CapacityDocument, ExecutionDocument, JobDocument, MemberDocument, RunDocument
from coterie.formats.short_names import hide_placeholder
from coterie_protocols.results import QUORUM_WAIT

ACTIVE_STATUSES = frozenset({"queued", "running"})
RUNS_MAX = 1000
"""How many of the newest runs are included."""
EXECUTIONS_MAX = 100
ONLINE_STATES = frozenset({"self", "alive"})


class TopMachineDocument(TypedDict):
    """A member, with the number of jobs that it is running."""

    peer: str
    state: str
    connected: bool
    slots: int
    free: int
    labels: list[str]
    draining: bool
    paused: str
    capacity: CapacityDocument | None
    name: str
    running: int


class TopJobDocument(TypedDict):
    """A running or queued job. `asks` is true while it is waiting for approval."""

    run: str
    workflow: str
    job: str
    name: str
    status: str
    peer: str | None
    attempt: int
    started_at: str | None
    ended_at: str | None
    step: str | None
    reason: str
    machine: str
    submitted_at: str
    priority: float | None
    asks: bool


class TopDocument(TypedDict):
    """The output of `coterie top --json`."""

    schema: Literal["coterie.top/1"]
    coterie: str
    slots: int
    free: int
    machines: list[TopMachineDocument]
    running: list[TopJobDocument]
    queue: list[TopJobDocument]
    waiting: int
    executions: list[ExecutionDocument]


def build_overview(client: Client, runs: Iterable[RunDocument]) -> TopDocument:
    """Build the coterie.top/1 document from the jobs of the active runs in `runs`.

    `queue` lists the jobs that are ready to start, or waiting for approval or a quorum, in scheduling order. Jobs that
    wait for other jobs are only counted, in `waiting`.
    """
    members = client.members()
    names = map_peer_names(members)
    jobs = [_describe_job(run, job, names) for run in runs if run["status"] in ACTIVE_STATUSES for job in run["jobs"]]
    running = [job for job in jobs if job["status"] == "running"]
    queue = [job for job in jobs if _is_queued(job)]
    busy = [job["peer"] for job in running]
    machines = [_describe_machine(member, names, busy.count(member["peer"])) for member in members["members"]]
    online = [machine for machine in machines if machine["state"] in ONLINE_STATES]
    return {
        "schema": "coterie.top/1",
        "coterie": client.status()["coterie_name"],
        "slots": sum(machine["slots"] for machine in online),
        "free": sum(machine["free"] for machine in online),
        "machines": machines,
        "running": sorted(running, key=lambda job: str(job["started_at"])),
        "queue": sorted(queue, key=lambda job: (-(job["priority"] or 0.0), job["submitted_at"])),
        "waiting": sum(job["status"] == "waiting" and not _is_queued(job) for job in jobs),
        "executions": [
            execution for execution in client.executions(EXECUTIONS_MAX) if execution["status"] == "running"
        ],
    }


def _is_queued(job: TopJobDocument) -> bool:
    needs_quorum = job["status"] == "waiting" and job["reason"].startswith(QUORUM_WAIT)
    return job["status"] == "queued" or job["asks"] or needs_quorum


def _describe_machine(member: MemberDocument, names: dict[str, str], running: int) -> TopMachineDocument:
    return {
        "peer": member["peer"],
        "state": member["state"],
        "connected": member["connected"],
        "slots": member["slots"],
        "free": member["free"],
        "labels": member["labels"],
        "draining": member["draining"],
        "paused": member["paused"],
        "capacity": member["capacity"],
        "name": names[member["peer"]],
        "running": running,
    }


def _describe_job(run: RunDocument, job: JobDocument, names: dict[str, str]) -> TopJobDocument:
    return {
        "run": run["run"],
        "workflow": run["workflow"],
        "job": job["id"],
        "name": get_job_name(job),
        "status": job["status"],
        "peer": job["peer"],
        "attempt": job["attempt"],
        "started_at": job["started_at"],
        "ended_at": job["ended_at"],
        "step": job["step"],
        "reason": job["reason"],
        "machine": names.get(job["peer"] or "", ""),
        "submitted_at": run["submitted_at"],
        "priority": job.get("priority_now"),
        "asks": bool(job.get("approvers")),
    }


def format_headline(document: TopDocument) -> str:
    """Summarize the numbers of machines, slots and jobs."""
    machines = document["machines"]
    online = sum(machine["state"] in ONLINE_STATES for machine in machines)
    online_note = f" ({online} online)" if online < len(machines) else ""
    parts = [
        f"{format_count(len(machines), 'machine')}{online_note}",
        f"{document['free']:,} of {format_count(document['slots'], 'slot')} free",
        f"{len(document['running']):,} running",
        f"{len(document['queue']):,} queued",
        *([f"{document['waiting']:,} waiting for other jobs"] if document["waiting"] else []),
    ]
    return ", ".join(parts)


def format_running_rows(document: TopDocument) -> list[list[str]]:
    """Return the running jobs and this machine's executions as rows for RUNNING_HEADINGS."""
    jobs = [
        [
            job["workflow"],
            hide_placeholder(job["name"]),
            shorten_run_id(job["run"]),
            job["machine"],
            format_run_time(job),
            job["reason"] or job["step"] or "",
        ]
        for job in document["running"]
    ]
    return jobs + [
        [
            execution["workflow"],
            "",
            shorten_run_id(execution["id"]),
            "local",
            format_run_time(execution),
            format_step_progress(execution["counts"]),
        ]
        for execution in document["executions"]
    ]


def format_queue_rows(document: TopDocument) -> list[list[str]]:
    """Return the queued jobs as rows for QUEUE_HEADINGS."""
    return [
        [
            job["workflow"],
            hide_placeholder(job["name"]),
            shorten_run_id(job["run"]),
            format_age(job["submitted_at"]),
            job["reason"],
        ]
        for job in document["queue"]
    ]
