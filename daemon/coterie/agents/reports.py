"""A run, or the coterie, in the words that an agent reads: what became of it, why, and which call comes next."""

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
    """The run, its jobs, and of those that failed the last lines and what was pointed out."""
    lines = [run_line(run), *_jobs(run, peer_names(client.members()))]
    if run["status"] in ("failure", "cancelled"):
        steps = client.run_steps(run["run"])["jobs"]
        lines += _failures(failures_of(client, run, steps))
        lines += _annotations(steps)
    return "\n".join([*lines, f"next: {next_call(run)}"])


def run_line(run: RunDocument) -> str:
    """The run on one line."""
    took = duration(seconds_between(run["submitted_at"], run["ended_at"]))
    time = f"{run['submitted_at']} ({age(run['submitted_at'])}), {'took' if run['ended_at'] else 'for'} {took}"
    return f"run {short_run(run['run'])}: {run['status']}, workflow {named(run['workflow'])}, {run['event']}, {time}"


def next_call(run: RunDocument) -> str:
    """Names the call that an agent would make now."""
    name = short_run(run["run"])
    failed = [job["id"] for job in run["jobs"] if job["status"] == "failure"]
    if run["status"] not in ENDED and is_waiting_for_approval(run):
        return f"a person has to approve it: coterie workflow approve {name}"
    if any(job["status"] == "running" for job in run["jobs"]):
        return call("wait_for_run", run=name)
    if run["status"] not in ENDED:
        return f"{call('explain_run', run=name)} tells why nothing runs; {call('wait_for_run', run=name)}"
    if failed:
        again = rerun_command(run) if "folder" in run else call("rerun", run=name)
        return f"{call('get_logs', run=name, job=failed[0])} has more lines; {again} repeats what failed"
    if run["status"] == "success":
        return f"{call('get_artifact', run=name)} lists its files; {call('get_logs', run=name)} has its output"
    return call("explain_run", run=name)


def _jobs(run: RunDocument, names: Mapping[str, str]) -> Iterator[str]:
    """The jobs that did not succeed come first."""
    jobs = sorted(run["jobs"], key=lambda job: _ORDER.index(job["status"]))
    for job in jobs[:JOBS_SHOWN]:
        took = f" after {ran_for(job)}" if job["ended_at"] and job["started_at"] else ""
        where = f" on {named(names.get(job['peer'], job['peer']))}" if job["peer"] else ""
        yield f"- job {named(job['id'])}: {job['status']}{took}{where}"
        if job["reason"] and job["status"] != "success":
            yield from quoted_text(job["reason"])[:3]
    if len(jobs) > JOBS_SHOWN:
        yield f"- and {count(len(jobs) - JOBS_SHOWN, 'more job')}, the worst of them {jobs[JOBS_SHOWN]['status']}"


def _failures(failed: Mapping[str, FailedStep]) -> Iterator[str]:
    for job, failure in list(failed.items())[:FAILURES_SHOWN]:
        yield f"last lines of the failed step {named(failure.title)} in job {named(job)}, quoted:"
        yield from quoted(line.removeprefix("  ") for line in failure.lines)
    if len(failed) > FAILURES_SHOWN:
        yield f"more jobs failed: {', '.join(map(named, list(failed)[FAILURES_SHOWN:]))}"


def _annotations(jobs: Sequence[JobStepsDocument]) -> Iterator[str]:
    """Errors that name a file, or say more than why the step failed."""
    from coterie.cluster.view_parsing import parse_steps  # slow to import, and needed only after a failure

    found = [
        f"{':'.join(str(part) for part in (error.file, error.line) if part)} {error.message}".strip()
        for job in parse_steps(jobs)
        for step in job.steps
        for error in find_errors(step)
    ]
    if found:
        yield "errors that steps pointed out, quoted:"
        yield from quoted(text.replace("\n", " ") for text in found[:ANNOTATIONS_SHOWN])
    if len(found) > ANNOTATIONS_SHOWN:
        yield f"and {count(len(found) - ANNOTATIONS_SHOWN, 'more error')}"


def coterie_report(client: Client) -> str:
    """Describes this daemon, the other machines, and what runs."""
    status, members = client.status(), client.members()["members"]
    lines = [
        f"coterie {named(status['coterie_name'] or status['coterie'])}, seen from {named(status['name'])}",
        f"runs: {', '.join(f'{number} {state}' for state, number in status['runs'].items()) or 'none yet'}",
        f"{count(len(members), 'machine')}:",
        *map(_member, members[:MEMBERS_SHOWN]),
    ]
    if len(members) > MEMBERS_SHOWN:
        states = Counter(member["state"] for member in members[MEMBERS_SHOWN:])
        lines.append(f"- and more: {', '.join(f'{number} {state}' for state, number in states.items())}")
    if status["approvals"]:
        waiting = ", ".join(map(short_run, status["approvals"][:APPROVALS_SHOWN]))
        lines.append(f"runs that wait for an approval by a person: {waiting}")
    isolation = status["isolation"] or {"problem": ""}
    if isolation["problem"]:
        lines += ["jobs here are not isolated as the settings ask:", *quoted_text(isolation["problem"])]
        lines += ["what helps:", *quoted_text(isolation["remedy"])]
    return "\n".join([*lines, f"next: {call('list_runs')}"])


def _member(member: MemberDocument) -> str:
    """A machine, whether it is there, and what it offers."""
    name = named(member["name"] or member["peer"])
    if member["state"] not in _HERE:
        seen = "" if member["seen_s"] is None else f", seen {ago(member['seen_s'])}"
        return f"- {name}: {member['state']}{seen}"
    if "work" not in member["roles"]:
        return f"- {name}: there, takes no jobs"
    labels = " ".join(map(named, member["labels"])) or "no labels"
    return f"- {name}: {member['free']} of {count(member['slots'], 'slot')} free, {labels}"
