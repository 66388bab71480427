"""Text reports on a run or the coterie for agents: the status, its cause, and the suggested next tool call."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from coterie.agents.quoting import call, named, quoted, quoted_text
from coterie.cli.render.failed_steps import FailedStep, failures_of
from coterie.cli.render.formatting import age, ago, count, duration, peer_names, ran_for, seconds_between, short_run
from coterie.cli.workflow.status import rerun_command
from coterie.client.calls.client import Client
from coterie.cluster.diagnosis.failures import find_errors
from coterie.cluster.diagnosis.waiting import is_waiting_for_approval
from coterie.formats.documents import JobStepsDocument, MemberDocument, RunDocument

JOBS_SHOWN: Final = 20
FAILURES_SHOWN: Final = 3
ANNOTATIONS_SHOWN: Final = 10
MEMBERS_SHOWN: Final = 30
APPROVALS_SHOWN: Final = 10
_HERE: Final = ("self", "alive")
ENDED: Final = frozenset({"success", "failure", "cancelled"})
_ORDER: Final = ("failure", "cancelled", "running", "queued", "waiting", "success", "skipped")


def run_report(client: Client, run: RunDocument) -> str:
    """Describe a run and its jobs, with the last log lines and error annotations of failed jobs."""
    lines = [run_line(run), *_jobs(run, peer_names(client.members()))]
    if run["status"] in ("failure", "cancelled"):
        steps = client.run_steps(run["run"])["jobs"]
        lines += _failures(failures_of(client, run, steps))
        lines += _annotations(steps)
    return "\n".join([*lines, f"next: {next_call(run)}"])


def run_line(run: RunDocument) -> str:
    """Summarize a run on one line."""
    elapsed = duration(seconds_between(run["submitted_at"], run["ended_at"]))
    time = f"{run['submitted_at']} ({age(run['submitted_at'])}), {'took' if run['ended_at'] else 'for'} {elapsed}"
    return f"run {short_run(run['run'])}: {run['status']}, workflow {named(run['workflow'])}, {run['event']}, {time}"


def next_call(run: RunDocument) -> str:
    """Return the tool call that the agent most likely needs next."""
    name = short_run(run["run"])
    failed = [job["id"] for job in run["jobs"] if job["status"] == "failure"]
    if run["status"] not in ENDED and is_waiting_for_approval(run):
        return f"a person must approve the run: coterie workflow approve {name}"
    if any(job["status"] == "running" for job in run["jobs"]):
        return call("wait_for_run", run=name)
    if run["status"] not in ENDED:
        return f"{call('explain_run', run=name)} explains why no job is running; {call('wait_for_run', run=name)}"
    if failed:
        rerun_call = rerun_command(run) if "folder" in run else call("rerun", run=name)
        return f"{call('get_logs', run=name, job=failed[0])} shows more lines; {rerun_call} reruns the failed jobs"
    if run["status"] == "success":
        return f"{call('get_artifact', run=name)} lists artifacts; {call('get_logs', run=name)} shows the output"
    return call("explain_run", run=name)


def _jobs(run: RunDocument, names: Mapping[str, str]) -> Iterator[str]:
    """Describe the jobs, unsuccessful ones first."""
    jobs = sorted(run["jobs"], key=lambda job: _ORDER.index(job["status"]))
    for job in jobs[:JOBS_SHOWN]:
        elapsed = f" after {ran_for(job)}" if job["ended_at"] and job["started_at"] else ""
        where = f" on {named(names.get(job['peer'], job['peer']))}" if job["peer"] else ""
        yield f"- job {named(job['id'])}: {job['status']}{elapsed}{where}"
        if job["reason"] and job["status"] != "success":
            yield from quoted_text(job["reason"])[:3]
    if len(jobs) > JOBS_SHOWN:
        yield f"- and {count(len(jobs) - JOBS_SHOWN, 'more job')}; worst status: {jobs[JOBS_SHOWN]['status']}"


def _failures(failed: Mapping[str, FailedStep]) -> Iterator[str]:
    for job, failure in list(failed.items())[:FAILURES_SHOWN]:
        yield f"last lines of the failed step {named(failure.title)} in job {named(job)}, quoted:"
        yield from quoted(line.removeprefix("  ") for line in failure.lines)
    if len(failed) > FAILURES_SHOWN:
        yield f"other failed jobs: {', '.join(map(named, list(failed)[FAILURES_SHOWN:]))}"


def _annotations(jobs: Sequence[JobStepsDocument]) -> Iterator[str]:
    """List the error annotations that refer to a file or add detail to the step's failure."""
    from coterie.cluster.view_parsing import parse_steps  # slow to import, and needed only after a failure

    errors = [
        f"{':'.join(str(part) for part in (error.file, error.line) if part)} {error.message}".strip()
        for job in parse_steps(jobs)
        for step in job.steps
        for error in find_errors(step)
    ]
    if errors:
        yield "error annotations, quoted:"
        yield from quoted(text.replace("\n", " ") for text in errors[:ANNOTATIONS_SHOWN])
    if len(errors) > ANNOTATIONS_SHOWN:
        yield f"and {count(len(errors) - ANNOTATIONS_SHOWN, 'more error')}"


def coterie_report(client: Client) -> str:
    """Describe this daemon, the members, and the run counts."""
    status, members = client.status(), client.members()["members"]
    lines = [
        f"coterie {named(status['coterie_name'] or status['coterie'])}, seen from {named(status['name'])}",
        f"runs: {', '.join(f'{number} {state}' for state, number in status['runs'].items()) or 'none yet'}",
        f"{count(len(members), 'machine')}:",
        *map(_member, members[:MEMBERS_SHOWN]),
    ]
    if len(members) > MEMBERS_SHOWN:
        states = Counter(member["state"] for member in members[MEMBERS_SHOWN:])
        lines.append(f"- others: {', '.join(f'{number} {state}' for state, number in states.items())}")
    if status["approvals"]:
        waiting = ", ".join(map(short_run, status["approvals"][:APPROVALS_SHOWN]))
        lines.append(f"runs waiting for approval by a person: {waiting}")
    isolation = status["isolation"] or {"problem": ""}
    if isolation["problem"]:
        lines += ["jobs on this machine are not isolated as configured:", *quoted_text(isolation["problem"])]
        lines += ["suggested fix:", *quoted_text(isolation["remedy"])]
    return "\n".join([*lines, f"next: {call('list_runs')}"])


def _member(member: MemberDocument) -> str:
    """Describe a member's state, free slots and labels."""
    name = named(member["name"] or member["peer"])
    if member["state"] not in _HERE:
        last_seen = "" if member["seen_s"] is None else f", last seen {ago(member['seen_s'])}"
        return f"- {name}: {member['state']}{last_seen}"
    if "work" not in member["roles"]:
        return f"- {name}: online, does not run jobs"
    labels = " ".join(map(named, member["labels"])) or "no labels"
    return f"- {name}: {member['free']} of {count(member['slots'], 'slot')} free, {labels}"
