"""The guarantees for the events of a repository, with their numbers in docs/concepts/guarantees.md.

They compare what jobs were given to check out with the model forge's history, and never look at transitions.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace
from math import inf
from typing import Final

import trio

from coterie_protocols.clock.ops import RunId, Submit
from coterie_protocols.consensus.paxos import has_enough_votes
from coterie_protocols.scheduling.finality.confirmations import CONFIRMATION_WAIT_S
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted
from coterie_protocols.workflow.events.trigger_filters import get_string_at
from simulation.delivery.daemon import list_reachable
from simulation.delivery.forge import MAIN, ModelForge
from simulation.delivery.workflows import DEPLOYMENT_JOB, list_expected_workflows
from simulation.machine import Machine
from simulation.runner import Attempt
from simulation.swarm import Swarm

SAMPLE_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class Trigger:
    """Why a run exists, as its jobs see it. Schedules and dispatches are not in the history, and have a `slot`."""

    workflow: str
    subject: str
    commit: str
    slot: str = ""


@dataclass(frozen=True, slots=True)
class Start:
    """The start of a job. A deployment's `scope` is its concurrency group, or else its environment."""

    attempt: Attempt
    trigger: Trigger
    scope: str
    had_quorum: bool


class DeliveryChecker:
    """Records the start of every job, and yields a description of each violation."""

    def __init__(self, swarm: Swarm, forge: ModelForge, workflows: tuple[str, ...]) -> None:
        self.starts: list[Start] = []
        self.approved_at: dict[str, float] = {}
        """When a person first approved each commit of a fork."""
        self._swarm, self._forge, self._workflows = swarm, forge, workflows
        self._triggers: dict[RunId, Trigger] = {}
        self._commits: dict[RunId, str] = {}
        self._followed: dict[RunId, RunId] = {}
        self._without_quorum_at: dict[str, float] = {}
        check_attempt = swarm.journal.on_start

        def on_start(attempt: Attempt) -> None:
            self._record_start(attempt)
            check_attempt(attempt)

        swarm.journal.on_start = on_start

    async def watch_quorum(self) -> None:
        """Record when each running machine cannot reach a quorum, until cancelled."""
        while True:
            for machine in self._swarm.machines.values():
                if machine.peer is not None and not machine.is_paused and not self._has_quorum(machine):
                    self._without_quorum_at[machine.peer_id] = self._swarm.medium.now()
            await trio.sleep(SAMPLE_S)

    def _has_quorum(self, machine: Machine) -> bool:
        """Return whether the voters that a machine reaches can decide. A restored one counts only if all take part."""
        reachable = (other for other in (machine, *list_reachable(self._swarm, machine)) if other.peer is not None)
        restored = {other.peer_id: other.replica._finalizer.promises.has_forgotten for other in reachable}
        return has_enough_votes(machine.replica.finality.voters, restored)

    def _record_start(self, attempt: Attempt) -> None:
        machine = self._swarm.machines[attempt.machine]
        run = machine.replica.runs.get(attempt.run)
        assert run is not None
        assert run.submission is not None
        spec, scope = run.specs[attempt.task], ""
        if attempt.task == DEPLOYMENT_JOB:
            group = spec.group or run.submission.op.group
            scope = group.name if group else spec.environment
        peers, since_s = (machine.peer_id, run.submission.header.author), attempt.started_s - CONFIRMATION_WAIT_S
        had_quorum = all(self._without_quorum_at.get(peer, since_s) <= since_s for peer in peers)
        self.starts.append(Start(attempt, self.get_trigger(machine, run), scope, had_quorum))

    def get_trigger(self, machine: Machine, run: Run) -> Trigger:
        if run.id not in self._triggers:
            assert run.submission is not None
            self._triggers[run.id] = self._read_trigger(machine, run.id, run.submission.op)
        return self._triggers[run.id]

    def _read_trigger(self, machine: Machine, id_: RunId, op: Submit) -> Trigger:
        files = next(other.files for other in self._swarm.machines.values() if other.files.has(op.plan))
        plan = decode_submission_untrusted(files.read_bytes(op.plan))
        name, payload = plan.plan.name, plan.payload
        self._commits[id_] = plan.git.sha
        if op.event == "pull_request":
            return Trigger(name, f"pull/{payload['number']}", get_string_at(payload, "pull_request", "head", "sha"))
        if op.event == "workflow_run":
            assert op.trigger_key is not None
            upstream = machine.replica.runs.get(RunId(op.trigger_key.key.split("/")[1]))
            assert upstream is not None
            self._followed[id_] = upstream.id
            return replace(self.get_trigger(machine, upstream), workflow=name)
        if op.event == "delete":
            return Trigger(name, f"refs/heads/{payload['ref']}", "")
        if op.event == "release":
            return Trigger(name, f"release/{payload['release']['id']}", plan.git.sha)
        slot = op.trigger_key.key if op.event == "schedule" and op.trigger_key else str(plan.inputs.get("request", ""))
        return Trigger(name, plan.git.ref, plan.git.sha, slot)

    def _find_positions(self, start: Start) -> list[int]:
        """Return the places in its subject's history at which a job's commit had appeared when it started."""
        changes, at_s = self._forge.history[start.trigger.subject], start.attempt.started_s
        return [
            index for index, item in enumerate(changes) if item.commit == start.trigger.commit and item.at_s <= at_s
        ]

    def _describe(self, start: Start) -> str:
        trigger, attempt = start.trigger, start.attempt
        state = f"{self._forge.names.get(trigger.commit, 'the deletion')} of {trigger.subject}"
        return f"{trigger.workflow} for {state} (run {attempt.run} on {attempt.machine} at {attempt.started_s:.2f})"

    def _find_repetitions(self, starts: list[Start]) -> Iterator[Start]:
        """Yield the starts that outnumber the events that can explain them."""
        counts = Counter[object]()
        for start in starts:
            event = start.trigger.slot or start.trigger
            counts[event] += 1
            if counts[event] > (1 if start.trigger.slot else len(self._find_positions(start))):
                yield start

    def check_protected_once(self) -> Iterator[str]:
        for start in self._find_repetitions([start for start in self.starts if start.scope]):
            yield f"a deployment started twice: {self._describe(start)}"

    def check_order(self) -> Iterator[str]:
        """Give each deployment the earliest place in the history that the ones before it allow."""
        reached: dict[tuple[str, str], int] = {}
        for start in (start for start in self.starts if start.scope):
            key = start.scope, start.trigger.subject
            if positions := [index for index in self._find_positions(start) if index >= reached.get(key, 0)]:
                reached[key] = positions[0]
            else:
                yield f"a deployment started after one of a later state: {self._describe(start)}"

    def check_one_run(self) -> Iterator[str]:
        first_starts: dict[RunId, Start] = {}
        for start in self.starts:
            first_starts.setdefault(start.attempt.run, start)
        for start in self._find_repetitions([start for start in first_starts.values() if start.had_quorum]):
            yield f"a second run of an event started although a quorum was reachable: {self._describe(start)}"

    def check_approvals(self) -> Iterator[str]:
        for start in (start for start in self.starts if start.trigger.commit in self._forge.fork_commits):
            if start.attempt.started_s < self.approved_at.get(start.trigger.commit, inf):
                yield f"a job of a fork started without approval: {self._describe(start)}"

    def check_followers(self) -> Iterator[str]:
        """Check that no `workflow_run` run checks out an earlier state of MAIN than the run that it follows."""
        for start in (start for start in self.starts if start.trigger.workflow == "follower"):
            run, commits = start.attempt.run, [change.commit for change in self._forge.history[MAIN]]
            if self._commits[run] not in commits[commits.index(self._commits[self._followed[run]]) :]:
                yield f"a follower checked out an earlier commit: {self._describe(start)}"

    def check_newest(self, machine: Machine) -> Iterator[str]:
        """Check that each newest state has valid runs, which only the runs of another ref may displace."""
        runs = [(run, self.get_trigger(machine, run)) for run in machine.replica.runs.all if run.submission]
        for subject, changes in self._forge.history.items():
            rivals = [run.id for run, trigger in runs if trigger.subject != subject]
            valid = [(run, item) for run, item in runs if item.subject == subject and not run.invalidation]
            commit = "" if changes[-1].commit in self._forge.job_commits else changes[-1].commit
            for workflow in filter(self._workflows.__contains__, list_expected_workflows(subject) if commit else ()):
                own = [(run, item.commit) for run, item in valid if item.workflow == workflow and not item.slot]
                if subject == MAIN and commit == changes[0].commit and not own:
                    continue  # no poll has seen the branch leave the commit that it had from the start
                found = [run for run, other in own if other == commit]
                if not any(self._has_had_turn(machine, run, rivals) for run in found):
                    problem = "was cancelled" if found else "has no run"
                    yield f"the newest state {problem}: {workflow} for {self._forge.names[commit]} of {subject}"

    def _has_had_turn(self, machine: Machine, run: Run, rivals: list[RunId]) -> bool:
        views = (machine.replica.runs.get_task(run, task) for task in run.specs)
        return all(view.status != "cancelled" or any(id_ in view.reason for id_ in rivals) for view in views)
