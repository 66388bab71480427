"""`coterie top`: the machines, what runs and what waits. At a terminal a live screen, else it is printed once."""

import os
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

import click

from coterie.cli.cluster.peer import COLOURS, state_of
from coterie.cli.options import client_of, daemon_options
from coterie.cli.render.execution_table import steps_done
from coterie.cli.render.formatting import age, count, peer_names, ran_for, short_run
from coterie.cli.render.output import paint, print_json, print_table, show
from coterie.cli.workflow.targets import executions_of
from coterie.client.calls.client import Client, Document

GOING_ON = frozenset({"queued", "running"})
RUNS_MAX = 1000
"""The number of newest runs that are looked at."""
EXECUTIONS_MAX = 100
PRESENT = frozenset({"self", "alive"})
MACHINE_HEADINGS = ("machine", "state", "free", "runs")
RUNNING_HEADINGS = ("running", "job", "run", "machine", "for", "step")
QUEUE_HEADINGS = ("queue", "job", "run", "since", "why")


@click.command("top", epilog="Example:  coterie top --json | jq '.queue | length'")
@daemon_options
def top(socket: Path | None, as_json: bool) -> None:
    """Show the machines, what runs and what waits, live. Ctrl-C or q ends it.

    With --json, and in a pipe, it is printed once. The newest 1,000 runs are looked at. Each machine
    shows the steps of its own jobs.
    """
    client = client_of(socket)
    if not as_json and sys.stdout.isatty() and os.environ.get("TERM") != "dumb":
        from coterie.cli.cluster.top_live import watch_coterie_live

        watch_coterie_live(client)
        return
    picture = overview(client, client.runs(RUNS_MAX)["runs"])
    if as_json:
        print_json(picture)
    else:
        _print(picture)


def overview(client: Client, runs: Iterable[Document]) -> Document:
    """The coterie as it is now (coterie.top/1). `runs` are those that may go on; their jobs are told one by one.

    In `queue` is what could begin at once, what comes next first, and what waits for an approval. Jobs that wait for
    other jobs are counted in `waiting`.
    """
    members = client.members()
    names = peer_names(members)
    jobs = [_job(run, job, names) for run in runs if run["status"] in GOING_ON for job in run["jobs"]]
    running = [job for job in jobs if job["status"] == "running"]
    queue = [job for job in jobs if job["status"] == "queued" or job["asks"]]
    busy = [job["peer"] for job in running]
    machines = [_machine(member, names, busy.count(member["peer"])) for member in members["members"]]
    present = [machine for machine in machines if machine["state"] in PRESENT]
    return {
        "schema": "coterie.top/1",
        "coterie": client.status()["coterie_name"],
        "slots": sum(machine["slots"] for machine in present),
        "free": sum(machine["free"] for machine in present),
        "machines": machines,
        "running": sorted(running, key=lambda job: str(job["started_at"])),
        "queue": sorted(queue, key=lambda job: (-(job["priority"] or 0.0), job["submitted_at"])),
        "waiting": sum(job["status"] == "waiting" and not job["asks"] for job in jobs),
        "executions": [each for each in executions_of(client, EXECUTIONS_MAX) if each["status"] == "running"],
    }


def _machine(member: Document, names: dict[str, str], running: int) -> Document:
    told = {key: member[key] for key in ("peer", "state", "connected", "slots", "free", "labels")}
    return {**told, "draining": member.get("draining", False), "name": names[member["peer"]], "running": running}


def _job(run: Document, job: Document, names: dict[str, str]) -> Document:
    told = {key: job[key] for key in ("status", "peer", "attempt", "started_at", "ended_at", "step", "reason")}
    return {
        "run": run["run"],
        "workflow": run["workflow"],
        "job": job["id"],
        **told,
        "machine": names.get(job["peer"] or "", ""),
        "submitted_at": run["submitted_at"],
        "priority": job.get("priority_now"),
        "asks": bool(job.get("approvers")),
    }


def headline(picture: Document) -> str:
    """The first line: machines, slots and jobs in numbers."""
    machines: Sequence[Document] = picture["machines"]
    here = sum(machine["state"] in PRESENT for machine in machines)
    gone = f" ({here} here)" if here < len(machines) else ""
    told = [
        f"{count(len(machines), 'machine')}{gone}",
        f"{picture['free']:,} of {count(picture['slots'], 'slot')} free",
        f"{len(picture['running']):,} running",
        f"{len(picture['queue']):,} queued",
        *([f"{picture['waiting']:,} waiting for other jobs"] if picture["waiting"] else []),
    ]
    return ", ".join(told)


def running_rows(picture: Document) -> list[list[str]]:
    """The jobs that run, and the executions of this machine, by RUNNING_HEADINGS."""
    jobs = [
        [job["workflow"], job["job"], short_run(job["run"]), job["machine"], ran_for(job), job["step"] or ""]
        for job in picture["running"]
    ]
    return jobs + [
        [each["workflow"], "", short_run(each["id"]), "here", ran_for(each), steps_done(each["counts"])]
        for each in picture["executions"]
    ]


def queue_rows(picture: Document) -> list[list[str]]:
    """The jobs that wait, by QUEUE_HEADINGS."""
    return [
        [job["workflow"], job["job"], short_run(job["run"]), age(job["submitted_at"]), job["reason"]]
        for job in picture["queue"]
    ]


def _print(picture: Document) -> None:
    show(f"{paint(picture['coterie'], 'bold')}: {headline(picture)}")
    machines = [
        [
            machine["name"],
            paint(state_of(machine), COLOURS.get(machine["state"], "dim")),
            f"{machine['free']}/{machine['slots']}",
            str(machine["running"]),
        ]
        for machine in picture["machines"]
    ]
    tables = (
        (MACHINE_HEADINGS, machines),
        (RUNNING_HEADINGS, running_rows(picture)),
        (QUEUE_HEADINGS, queue_rows(picture)),
    )
    for headings, rows in tables:
        if rows:
            print()
            print_table(headings, rows)
