"""The histories and frames for `vectors/finality.json`. The expected states are written out, not computed."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from coterie_protocols.clock.decisions import (
    COTERIE_SEQUENCE,
    Abort,
    Ballot,
    Decision,
    DecisionValue,
    Discard,
    Ending,
    FinalStatus,
    Grant,
    Outcome,
    Result,
    Seal,
    SetVoters,
    Slot,
    VoterChange,
    compute_task_key,
    get_event_prefix,
)
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import RULES_V3, Cancel, Remove, Status, TaskSpec
from coterie_protocols.consensus.certificates import build_vote_message
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import VERSION
from coterie_protocols.sync.votes import LeaseAck, LeaseRequest, Vote, VoteRequest
from coterie_protocols.workflow.planning.call_tasks import qualify_tasks, split_call
from protocols.builders import EventBuilder, cancel, claim, done, expand, key, release, run_of, spec, submit

Json = dict[str, Any]
VOTERS: Final = (1, 2, 3)
BALLOT: Final = Ballot(0, 1_000, key(1).peer_id)
DEPLOY: Final = replace(spec("t"), protected=True)
CLEANUP: Final = replace(spec("cleanup", "t", conditional=True), always=True)
FIRST_EVENTS: Final = 4
"""The genesis, two entries, and the decision that makes all three members voters."""


class History:
    """A coterie with three voters and one run. The founder submits, and writes all decisions."""

    def __init__(self, *tasks: TaskSpec, version: int = VERSION) -> None:
        self.pen = EventBuilder(version=version)
        self.pen.join(2)
        self.pen.join(3)
        voters = VoterChange(tuple(key(voter).peer_id for voter in VOTERS))
        self.pen.write(1, self.certify(Slot(COTERIE_SEQUENCE, 1), voters, (1,), epoch=0, voters=(1,)))
        is_ordered = any(task.protected for task in tasks)
        op = replace(submit(*tasks), rules=RULES_V3, epoch=1, order=int(is_ordered))
        self.submission = self.pen.write(1, op)
        self.run = run_of(self.submission)
        self.slot = Slot(COTERIE_SEQUENCE, 2) if is_ordered else Slot(self.run, 1)

    def certify(
        self, slot: Slot, value: DecisionValue, signers: Sequence[int], epoch: int = 1, voters: Sequence[int] = VOTERS
    ) -> Decision:
        message = build_vote_message(self.pen.coterie, slot, epoch, BALLOT, value)
        signatures = tuple(key(voter).sign(message) if voter in signers else b"" for voter in voters)
        return Decision(slot, epoch, BALLOT, value, signatures)

    def decide(self, value: DecisionValue, signers: Sequence[int] = (1, 2)) -> None:
        self.pen.write(1, self.certify(self.slot, value, signers))
        self.slot = self.slot._replace(position=self.slot.position + 1)

    def claim(self, author: int, task: str = "t") -> Event:
        return self.pen.write(author, claim(self.run, task))

    def finish(self, author: int, task: str = "t", status: Status = "success", *expansion: TaskSpec) -> Result:
        """Claim a task and record its result, and the tasks that replace it."""
        claimed = self.claim(author, task)
        ops = (expand(self.run, claimed, *expansion, task=task),) if expansion else ()
        return Result(get_event_prefix(self.pen.write(author, *ops, done(self.run, claimed, status, task=task)).cid))

    def build_seal(self, status: FinalStatus, outcomes: Mapping[str, Outcome], cancelled: Event | None = None) -> Seal:
        by_key = {compute_task_key(task): outcome for task, outcome in outcomes.items()}
        return Seal(self.run, status, 2, by_key, get_event_prefix(cancelled.cid) if cancelled else b"")

    def grant(self, claimed: Event) -> None:
        self.decide(Grant(self.run, "t", claimed.cid, {}, ("production",), 1, 12_000))

    def expect(self, status: str, tasks: Mapping[str, str], *, final: bool = False, token: int = 0) -> Json:
        expected = {"status": status, "final": final, "tasks": tasks, "fencing tokens": {"t": token} if token else {}}
        events = [event.data.hex() for event in self.pen.events[FIRST_EVENTS:]]
        return {"run": self.run, "events": events, "expected": expected}


def build_late_result(signers: Sequence[int]) -> History:
    """Seal a failed second attempt, and then deliver a successful first one."""
    history = History(version=1)
    pen, run = history.pen, history.run
    first = history.claim(3)
    second = pen.write(2, claim(run, attempt=2, supersedes=first))
    failure = pen.write(2, done(run, second, "failure", attempt=2))
    history.decide(history.build_seal("failure", {"t": Result(get_event_prefix(failure.cid))}), signers)
    pen.write(3, done(run, first), parents=[first])
    return history


def a_seal_outlasts_a_late_result() -> Json:
    return build_late_result((1, 2)).expect("failure", {"t": "failure"}, final=True)


def a_seal_without_a_quorum_is_ignored() -> Json:
    return build_late_result((1,)).expect("success", {"t": "success"})


def a_forced_voter_seals_alone() -> Json:
    history = History(version=1)
    seal = history.build_seal("success", {"t": history.finish(2)})
    history.pen.write(1, SetVoters((key(1).peer_id,), named=True, forced_position=2_000_000))
    history.pen.write(1, history.certify(history.slot, seal, (1,), epoch=2_000_000, voters=(1,)))
    return history.expect("success", {"t": "success"}, final=True)


def build_removal(*, retroactive: bool) -> History:
    """Seal a run, and then remove the author of its result with effect from before that result."""
    history = History(version=1)
    history.decide(history.build_seal("success", {"t": history.finish(3)}))
    entry = history.pen.entries[3]
    history.pen.write(1, Remove(key(3).peer_id, 1, entry.cid, retroactive=retroactive), parents=[entry])
    return history


def a_removal_leaves_a_run_final() -> Json:
    return build_removal(retroactive=False).expect("success", {"t": "success"}, final=True)


def a_retroactive_removal_reopens_a_run() -> Json:
    return build_removal(retroactive=True).expect("queued", {"t": "ready"})


def a_discarded_result_opens_the_next_attempt() -> Json:
    history = History(spec("build"), spec("t", "build"), version=1)
    history.finish(2, "build")
    claimed = history.claim(3)
    history.pen.write(3, done(history.run, claimed))
    history.pen.write(1, Discard(history.run, "t", claimed.cid))
    return history.expect("running", {"build": "success", "t": "ready"})


def only_the_granted_claim_counts() -> Json:
    history = History(DEPLOY, version=1)
    granted = history.claim(2)
    history.grant(granted)
    rival = history.pen.write(3, claim(history.run), parents=[history.submission])
    history.pen.write(3, done(history.run, rival))
    return history.expect("running", {"t": "claimed"}, token=2)


def releasing_a_granted_task_fails_it() -> Json:
    history = History(DEPLOY, version=1)
    granted = history.claim(2)
    history.grant(granted)
    history.pen.write(2, release(history.run, granted))
    return history.expect("failure", {"t": "failure"}, token=2)


def an_unstarted_task_is_granted_again() -> Json:
    history = History(DEPLOY, version=1)
    returned = history.claim(2)
    history.grant(returned)
    history.pen.write(2, replace(release(history.run, returned), unstarted=True))
    history.grant(history.pen.write(3, claim(history.run, attempt=2, supersedes=returned)))
    return history.expect("running", {"t": "claimed"}, token=3)


def an_abort_outlasts_a_late_result() -> Json:
    history = History(DEPLOY, version=1)
    granted = history.claim(3)
    history.grant(granted)
    history.decide(Abort(history.run, "t", Ending("failure", "its machine was lost", get_event_prefix(granted.cid))))
    history.pen.write(3, done(history.run, granted), parents=[granted])
    return history.expect("failure", {"t": "failure"}, token=2)


def build_cancellation() -> tuple[History, Event, Event]:
    """Cancel a run while its first task is running. Return the history, the claim and the cancellation."""
    history = History(spec("t"), spec("next", "t"), CLEANUP, version=1)
    claimed = history.claim(2)
    cancelled = history.pen.write(1, cancel(history.run))
    history.pen.write(2, release(history.run, claimed))
    return history, claimed, cancelled


def a_cleanup_job_survives_a_cancellation() -> Json:
    return build_cancellation()[0].expect("running", {"t": "cancelled", "next": "cancelled", "cleanup": "ready"})


def a_cancelled_run_is_sealed_after_its_cleanup_job() -> Json:
    history, claimed, cancelled = build_cancellation()
    outcomes: dict[str, Outcome] = {
        "t": Ending("cancelled", "enough", get_event_prefix(claimed.cid)),
        "next": Ending("cancelled", "enough"),
        "cleanup": history.finish(3, "cleanup"),
    }
    history.decide(history.build_seal("cancelled", outcomes, cancelled))
    return history.expect("cancelled", {"t": "cancelled", "next": "cancelled", "cleanup": "success"}, final=True)


def a_forced_cancellation_ends_cleanup_jobs() -> Json:
    history, _, _ = build_cancellation()
    history.pen.write(1, Cancel(history.run, "enough", force=True))
    return history.expect("cancelled", dict.fromkeys(("t", "next", "cleanup"), "cancelled"))


def build_call() -> tuple[History, dict[str, Outcome]]:
    """Open a call of a workflow with a job and a cleanup job. Return the history and the outcomes so far."""
    opening, call = split_call(spec("call"))
    history = History(opening, call, version=1)
    jobs = qualify_tasks("call / ", (spec("t"), CLEANUP))
    return history, {opening.id: history.finish(2, opening.id, "success", *jobs)}


def called_jobs_are_scheduled_one_by_one() -> Json:
    return build_call()[0].expect("running", {"call / t": "ready", "call / cleanup": "open", "call": "open"})


def a_seal_includes_the_task_that_opened_a_call() -> Json:
    history, outcomes = build_call()
    tasks = ("call / t", "call / cleanup", "call")
    outcomes |= {task: history.finish(3, task) for task in tasks}
    history.decide(history.build_seal("success", outcomes))
    return history.expect("success", dict.fromkeys(tasks, "success"), final=True)


def a_cancelled_call_runs_its_cleanup_job() -> Json:
    history, _ = build_call()
    history.pen.write(1, cancel(history.run, "call"))
    return history.expect("running", {"call / t": "cancelled", "call / cleanup": "ready", "call": "cancelled"})


HISTORIES: Final[tuple[Callable[[], Json], ...]] = (
    a_seal_outlasts_a_late_result,
    a_seal_without_a_quorum_is_ignored,
    a_forced_voter_seals_alone,
    a_removal_leaves_a_run_final,
    a_retroactive_removal_reopens_a_run,
    a_discarded_result_opens_the_next_attempt,
    only_the_granted_claim_counts,
    releasing_a_granted_task_fails_it,
    an_unstarted_task_is_granted_again,
    an_abort_outlasts_a_late_result,
    a_cleanup_job_survives_a_cancellation,
    a_cancelled_run_is_sealed_after_its_cleanup_job,
    a_forced_cancellation_ends_cleanup_jobs,
    called_jobs_are_scheduled_one_by_one,
    a_seal_includes_the_task_that_opened_a_call,
    a_cancelled_call_runs_its_cleanup_job,
)


def build_finality_vectors() -> Json:
    """Return the histories, one frame of each kind, and the bytes that the `vote` frame signs."""
    history = History(DEPLOY, version=1)
    claimed = history.claim(2)
    grant = Grant(history.run, "t", claimed.cid, {}, ("production",), 1, 12_000)
    signed = build_vote_message(history.pen.coterie, history.slot, 1, BALLOT, grant)
    renewal = LeaseRequest(history.run, "t", claimed.cid, 1, 5_000)
    frames = {
        "propose": VoteRequest(history.slot, 1, BALLOT, grant),
        "vote": Vote(history.slot, BALLOT, BALLOT, signature=key(2).sign(signed)),
        "renew": renewal,
        "renewed": LeaseAck(renewal, restored=False),
    }
    return {
        "about": "SPEC.md section 14. Each history follows `first events`, and gives `expected` in any order. "
        "A task without a status is `ready`, `claimed`, or `open` while it waits for its dependencies",
        "coterie": history.pen.coterie,
        "first events": [event.data.hex() for event in history.pen.events[:FIRST_EVENTS]],
        "histories": {build.__name__.replace("_", " "): build() for build in HISTORIES},
        "frames": {kind: encode_message(frame).hex() for kind, frame in frames.items()},
        "vote": {"seed": key(2).seed.hex(), "signed bytes": signed.hex()},
    }
