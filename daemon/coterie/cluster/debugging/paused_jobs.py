"""The jobs that are paused on this machine.

Every decision rests on the client's authenticated peer ID, the current roles and this machine's current policy.
"""

import secrets
import shlex
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Final

import structlog
import trio

from coterie.cluster.audit_log import JobAuditLog
from coterie.formats.debug_protocol import OpenShell, Request, Resume, RunCommand, touches_job
from coterie.formats.humanize import truncate_to_fit
from coterie.node.interface import Node
from coterie.node.ports.debugger import Debugger, PausedJob, PauseRules
from coterie_protocols.clock.ops import RULES_V3, RunId
from coterie_protocols.effects import StartTask
from coterie_protocols.errors import NotAllowed, NotFound, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import LACKS_SANDBOX, Policy, TaskFacts, find_policy_violation
from coterie_protocols.scheduling.notes import PAUSES_TOPIC
from coterie_protocols.scheduling.pauses import CLAIM_CHARS, PauseNote, encode_pause, format_pause_key, read_pauses

PAUSE_ID_BYTES: Final = 8
ACTION_CHARS_MAX: Final = 2000

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class _Entry:
    job: PausedJob
    task: StartTask
    slot: int
    note: PauseNote


@dataclass(slots=True)
class PausedJobs:
    """Lists the paused jobs for the other members, and serves the clients that may attach to them."""

    node: Node
    audit_log: JobAuditLog
    get_policy: Callable[[], Policy]
    wall_ms: Callable[[], int]
    stopping: trio.Event
    _entries: dict[str, _Entry] = field(default_factory=dict[str, _Entry])

    def create_debugger(self, task: StartTask, pause_s: int) -> Debugger | None:
        """Return the debugger of a task whose plan asks for pauses of `pause_s` seconds, or None if it must not pause.

        Other members restrict a debug run because of its op, and this machine because of its plan, so both must have
        the mark.
        """
        run = self.node.runs.get(task.run)
        op = run.submission.op if run and run.submission else None
        if not pause_s or op is None or not op.is_debug or op.rules < RULES_V3:
            return None
        is_protected = task.approved or task.fencing_token is not None or op.guarantee == "at-most-once"
        return None if is_protected else _TaskDebugger(self, task, PauseRules(pause_s))

    def add(self, task: StartTask, job: PausedJob) -> None:
        pause, taken = job.describe(), {entry.slot for entry in self._entries.values()}
        expires_ms = self.wall_ms() + 1000 * pause.remaining_s
        name = task.task if task.placement == "job" else pause.job
        note = PauseNote(
            secrets.token_hex(PAUSE_ID_BYTES), task.run, task.claim[-CLAIM_CHARS:], expires_ms, name, pause.step
        )
        self._entries[note.id] = _Entry(job, task, next(slot for slot in count() if slot not in taken), note)
        log.info("job paused", run=task.run, job=name, step=pause.step)
        self.node.changes.notify(task.run)

    def remove(self, task: StartTask, job: PausedJob) -> None:
        self._entries = {pause: entry for pause, entry in self._entries.items() if entry.job is not job}
        self.node.changes.notify(task.run)

    def authorize(self, member: PeerId, pause: str) -> None:
        """Raise NotFound if a pause has ended, and NotAllowed if a member may not attach to it."""
        entry, members, policy = self._entries.get(pause), self.node.members, self.get_policy()
        if entry is None:
            raise NotFound("the job is no longer paused")
        requester, machine = entry.task.submitter, members.get_name(self.node.me)
        is_admin = members.may(member, "admin")
        if not is_admin and member == requester and not members.may(member, "submit"):
            raise NotAllowed("attaching needs the `submit` role, which you no longer have", "ask an admin for it")
        if not is_admin and member != requester:
            raise NotAllowed(
                f"only an admin or the machine that requested the debug run ({members.get_name(requester)}) can attach",
                "when the run has finished, start your own: coterie rerun RUN --failed --debug",
            )
        # A shell runs any code, so even an admin must be among the members whose code this machine accepts.
        if policy.lacks_sandbox and member != self.node.me:
            raise NotAllowed(f"{machine} {LACKS_SANDBOX}")
        facts = TaskFacts((member,), entry.task.event, frozenset(), is_debug=True)
        if reason := find_policy_violation(Policy(submitters=policy.submitters, shells=policy.shells), facts):
            raise NotAllowed(f"the policy of {machine} does not allow you a shell in this job: {reason}")

    async def serve(self, member: PeerId, pause: str, stream: trio.abc.Stream) -> None:
        """Serve one request, for as long as the member may attach. The caller closes the stream."""
        if (entry := self._entries.get(pause)) is None:
            return
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._cancel_on_revocation, member, pause, nursery.cancel_scope)
            await entry.job.serve(stream, partial(self._admit, member, entry))
            nursery.cancel_scope.cancel()

    async def _cancel_on_revocation(self, member: PeerId, pause: str, session: trio.CancelScope) -> None:
        with self.node.changes.watch() as changes, suppress(NotFound):  # the job itself reports the end of a pause
            try:
                while True:
                    self.authorize(member, pause)
                    await changes.wait()
            except NotAllowed:
                session.cancel()

    def _admit(self, member: PeerId, entry: _Entry, request: Request) -> None:
        self.authorize(member, entry.note.id)
        if touches_job(request):
            action = truncate_to_fit(_describe_request(request), ACTION_CHARS_MAX)
            self.audit_log.record_shell(entry.task.run, entry.note.job, member, action)

    async def run(self) -> None:
        """Keep this machine's notes and the run views up to date, and end the pauses that would delay maintenance."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._report_stop)
            with self.node.changes.watch() as changes:
                known = set[PauseNote]()
                while True:
                    changes.pending.clear()  # only the wakeup matters, not which runs have changed
                    self._abandon_if_unavailable()
                    await self._publish()
                    current = {note for _, note in read_pauses(self.node.coterie.get_notes(PAUSES_TOPIC))}
                    if changed := {RunId(note.run) for note in known ^ current}:
                        self.node.changes.notify(*changed)
                    known = current
                    await changes.wait()

    async def _report_stop(self) -> None:
        await self.stopping.wait()
        self._abandon_if_unavailable()

    def _abandon_if_unavailable(self) -> None:
        if not self._entries:
            return
        reasons = {
            "the daemon is stopping": self.stopping.is_set(),
            "the machine is draining": self.node.local.is_drain_requested,
            "the machine's policy no longer allows shells": not self.get_policy().shells,
        }
        if reason := next(filter(reasons.get, reasons), ""):
            for entry in list(self._entries.values()):
                entry.job.abandon(reason)

    async def _publish(self) -> None:
        node = self.node
        notes = node.coterie.get_notes(PAUSES_TOPIC)
        published = {key: note.text for key, note in notes.items() if key.endswith(node.me)}
        current = dict.fromkeys(published, "")
        current |= {format_pause_key(entry.slot, node.me): encode_pause(entry.note) for entry in self._entries.values()}
        changed = {key: text for key, text in current.items() if published.get(key) != text}
        if changed and node.local.may("work"):
            try:
                await self.node.write_notes(PAUSES_TOPIC, changed)
            except UserError as error:
                log.warning("cannot list the paused jobs for the other members", reason=error.message)


@dataclass(frozen=True, slots=True)
class _TaskDebugger:
    """Receives the paused jobs of one task (ports.debugger.Debugger)."""

    paused_jobs: PausedJobs
    task: StartTask
    rules: PauseRules
    is_touched: bool = True
    """A job that never pauses may still use the artifacts of one that a user changed on another machine."""

    def on_paused(self, job: PausedJob) -> None:
        self.paused_jobs.add(self.task, job)

    def on_resumed(self, job: PausedJob) -> None:
        self.paused_jobs.remove(self.task, job)


def _describe_request(request: Request) -> str:
    match request:
        case RunCommand(argv):
            return f"command: {shlex.join(argv)}"
        case Resume(choice, with_changes):
            return f"{choice} with changes" if with_changes else choice
        case OpenShell(session=session) if session:
            return "shell (reconnected)"
        case _:
            return "shell"
