"""Executes the commands in the comments on a repository's pull requests, as part of each poll.

Each comment is a subject with one transition, which records that it has been handled. Reruns are written together with
that transition and await it, so the voters let only one poller's reruns count. Cancellations and approvals precede it.
Repeating them is harmless, because they apply only to runs that are older than the comment, or to the commit it names.
"""

from collections import Counter
from collections.abc import Container, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

import structlog

from coterie.cluster.requests import RerunRequest
from coterie.cluster.runs.fork_requests import find_request_key, get_decision
from coterie.cluster.runs.reruns import NothingToRerun
from coterie.features.people.actions import PersonActions
from coterie.features.people.comments import CommandComment, CommentReader, react, reply
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, ForgeUnreachable, RateLimited, is_denied
from coterie.forge.client.write_budget import RESERVED_WRITES
from coterie.forge.events.pull_request_events import is_from_fork, parse_commit_id
from coterie.forge.events.pushes import BRANCH
from coterie.forge.permissions import ADMINISTRATOR_HINT, fetch_permission, is_gitea_bot
from coterie.forge.repositories.forge_queries import Document, fetch_pull_request
from coterie.forge.repositories.recorder import ChangeRecorder
from coterie.forge.repositories.repository_sync import format_with_hint
from coterie_protocols.clock.ops import Submit, TriggerKey
from coterie_protocols.clock.submission import ForgeOrder
from coterie_protocols.clock.transitions import build_transition
from coterie_protocols.errors import NotAllowed, TryLater, UserError
from coterie_protocols.scheduling.authority.approval import is_fork_request
from coterie_protocols.scheduling.finality.chains import OutdatedTransition
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.scheduling.runs.reruns import get_run_attempt
from coterie_protocols.scheduling.runs.run import Run

COMMANDS_PER_POLL_MAX: Final = 10
FLOOD_RESERVED_WRITES: Final = 3 * RESERVED_WRITES
"""The writes that responses to an author with more than one poll's commands in an hour leave for everything else."""
RETRY_MS_MAX: Final = 120_000
"""The age up to which a command is tried again, for example because its commit is not recorded yet."""

log = structlog.get_logger(__name__)


class _Refused(UserError):
    """An error whose message may be posted. Those of other errors can name machines and secrets."""


@dataclass(slots=True)
class _Memory:
    """What the pull requests looked like, since when, and the problem that reading their comments then had."""

    fingerprint: object = None
    since: float = 0.0
    is_settled: bool = False
    problem: str = ""
    on_issues: set[int] = field(default_factory=set[int])
    reader: CommentReader = field(default_factory=CommentReader)


@dataclass(slots=True)
class CommentCommands:
    people: PersonActions
    _memories: dict[str, _Memory] = field(default_factory=dict[str, _Memory])

    async def serve(
        self, repository: Repository, api: GitHubApi, pulls: Mapping[int, Document | None], recorder: ChangeRecorder
    ) -> str:
        """Execute the new commands, and return any problem. This costs no request unless a pull request has changed."""
        if not repository.comment_commands.isdecimal() or not pulls:
            return ""
        if api.token is None:
            return "comment commands need a token"
        activity = {number: (pull.get("updated_at"), pull.get("comments")) for number, pull in pulls.items() if pull}
        memory, fingerprint = self._memories.setdefault(repository.id, _Memory()), (activity, api.token.digest)
        if memory.fingerprint != fingerprint:
            memory.fingerprint, memory.since, memory.is_settled = fingerprint, recorder.read_at, False
        if memory.is_settled:
            return memory.problem
        try:
            is_done = await self._execute_new(repository, api, memory, activity)
        except ApiError as error:
            is_done, memory.problem = is_denied(error), _format_problem(error)
        # Another comment in the same second changes nothing in the list, and a replica may not have shown it yet.
        memory.is_settled = is_done and recorder.read_at > memory.since + self.people.repositories.sync.lag_s
        recorder.is_incomplete |= not is_done
        return memory.problem

    async def _execute_new(
        self, repository: Repository, api: GitHubApi, memory: _Memory, listed: Container[int]
    ) -> bool:
        """Return whether every command has been handled. `listed` are numbers that belong to pull requests."""
        since_ms = int(repository.comment_commands)
        comments = await memory.reader.list_commands(api, repository.full_name, self.people.node, since_ms)
        memory.on_issues &= {comment.id for comment in comments}
        totals = Counter(comment.person.id for comment in comments)
        executions = (_Execution(self.people, repository, api, comment) for comment in comments)
        new = [
            item.comment for item in executions if item.comment.id not in memory.on_issues and not item.is_recorded()
        ]
        is_done, errors = len(new) <= COMMANDS_PER_POLL_MAX, dict[str, ApiError]()
        for comment in _take_turns(new, totals):
            if comment.person.id in errors:  # each person's commands act in order
                continue
            reserve = FLOOD_RESERVED_WRITES if totals[comment.person.id] > COMMANDS_PER_POLL_MAX else RESERVED_WRITES
            execution = _Execution(self.people, repository, api, replace(comment, reserved_writes=reserve))
            try:
                if pull := await fetch_pull_request(api, repository.full_name, comment.number):
                    is_done &= await execution.run(pull)
                elif comment.number in listed:  # the 404 is a fault of the forge or of a proxy
                    is_done = False
                else:
                    memory.on_issues.add(comment.id)
            except (RateLimited, ForgeUnreachable):
                raise
            except ApiError as error:  # it may concern only this author or pull request
                errors[comment.person.id] = error
        memory.problem = next(map(_format_problem, errors.values()), "")
        return is_done and all(map(is_denied, errors.values()))


def _take_turns(comments: Sequence[CommandComment], totals: Mapping[str, int]) -> list[CommandComment]:
    """Return the commands for one poll, oldest first. Authors take turns, and those with the lowest `totals` begin."""
    turns, queue = Counter[str](), list[tuple[int, int, int]]()
    for comment in comments:
        turns[comment.person.id] += 1
        queue.append((turns[comment.person.id], totals[comment.person.id], comment.id))
    chosen = {id_ for _, _, id_ in sorted(queue)[:COMMANDS_PER_POLL_MAX]}
    return [comment for comment in comments if comment.id in chosen]


def _format_problem(error: ApiError) -> str:
    return f"cannot read comment commands: {format_with_hint(error)}"


@dataclass(frozen=True, slots=True)
class _Execution:
    people: PersonActions
    repository: Repository
    api: GitHubApi
    comment: CommandComment

    @property
    def _subject(self) -> str:
        return f"comment/{self.comment.id}"

    def is_recorded(self) -> bool:
        return any(self.people.node.transitions.iterate_history(self.repository.cursor_topic, self._subject))

    async def run(self, pull: Document) -> bool:
        """Execute the command and respond to it. Return False if it has to be tried again. May raise ApiError."""
        name, comment, node = self.repository.full_name, self.comment, self.people.node
        reason, is_writer = "", False
        try:
            if await is_gitea_bot(self.api, comment.person):
                await self._record(())
                return True
            is_writer = await fetch_permission(self.api, name, comment.person) == "write"
            await self._record(await self._execute(pull) if is_writer else ())
        except OutdatedTransition:
            return True  # another member was faster
        except UserError as error:
            if isinstance(error, ApiError) and not is_denied(error):
                raise
            if isinstance(error, TryLater) and node.now().wall_ms < comment.written_ms + RETRY_MS_MAX:
                return False
            log.info("a comment command did nothing", comment=comment.id, reason=format_with_hint(error))
            reason = _describe_failure(error, self.api)
            try:
                await self._record(())
            except OutdatedTransition:
                return True
        if reason:
            await reply(self.api, name, comment, reason)
        else:
            await react(self.api, name, comment, "+1" if is_writer else "-1")
        return True

    async def _record(self, reruns: Sequence[Submit]) -> None:
        node, topic = self.people.node, self.repository.cursor_topic
        await self.people.repositories.sync.starter.automatic.copy_blobs_of(reruns)
        transition = build_transition(topic, self._subject, None, {}, node.me, node.now().wall_ms)
        order = ForgeOrder(awaited=(transition.ref,))
        await node.observe((transition,), [replace(op, forge_order=order) for op in reruns])

    async def _execute(self, pull: Document) -> Sequence[Submit]:
        """Return the reruns to record."""
        try:
            self.people.node.members.require_voucher()
        except NotAllowed as error:
            raise _Refused(f"{error.message.replace('this machine', 'the polling machine')}; {error.hint}") from None
        head = parse_commit_id(pull["head"]["sha"])
        match self.comment.command.verb:
            case "rerun":
                return await self._build_reruns(self._list_attempts(pull, head), head)
            case "cancel":
                await self._cancel(self._list_attempts(pull, head))
            case "approve":
                await self._approve(pull, head)
            case _:
                raise _Refused("the commands are `rerun`, `cancel` and `approve COMMIT`")
        return ()

    def _list_attempts(self, pull: Document, head: str) -> list[Run]:
        """Return the runs and reruns of the pull request, and of the push of its head, oldest first."""
        node, attempts = self.people.node, list[Run]()
        branch = None if is_from_fork(pull) else BRANCH + str(pull["head"]["ref"])
        for run in node.runs.all:
            original = node.runs.get_original(run)
            origin = original.origin
            if origin is None or origin.trigger_key is None or origin.is_trial or is_fork_request(original):
                continue
            is_push = origin.event == "push" and origin.ref == branch and head in origin.trigger_key.key
            if is_push or origin.trigger_key.key.startswith(f"{origin.event}/{self.comment.number}/"):
                provenance = node.coterie.repositories.get_provenance(original)
                is_own = provenance is not None and provenance.repository_id == self.repository.id
                is_related = is_push or origin.event.startswith("pull_request")
                if is_own and is_related and not run.invalidation and self.people.is_changeable(run):
                    attempts.append(run)
        return sorted(attempts, key=lambda run: (_get_time(node.runs.get_original(run)), get_run_attempt(run)))

    async def _build_reruns(self, attempts: Sequence[Run], head: str) -> list[Submit]:
        runs, newest = self.people.node.runs, dict[object, Run]()
        for run in attempts:
            if (origin := runs.get_original(run).origin) and origin.trigger_key and head in origin.trigger_key.key:
                newest[origin.file[1], origin.event] = run
        ended = [run for run in newest.values() if runs.has_ended(run) and _get_time(run) < self.comment.written_ms]
        failed = [run for run in ended if runs.get_status(run) != "success"]
        if not failed and len(ended) < len(newest):
            raise _Refused("the runs of the current commit had not finished")
        reruns: list[Submit] = []
        for run in failed or ended:
            with suppress(NothingToRerun):  # it has skipped all its jobs
                op = await self.people.build_rerun(self.comment.person, run, RerunRequest(failed=bool(failed)))
                key = TriggerKey(f"{self.repository.id}/comment", f"{self._subject}/{runs.get_original(run).id}")
                reruns.append(replace(op, trigger_key=key))
        if not reruns:
            raise _Refused("the current commit has no jobs to rerun")
        return reruns

    async def _cancel(self, attempts: Sequence[Run]) -> None:
        node, person = self.people.node, self.comment.person
        runs = node.runs
        running = [run for run in attempts if not runs.has_ended(run) and _get_time(run) < self.comment.written_ms]
        if not running:
            raise _Refused("no run is in progress")
        for run in running:
            if runs.get_cancellation(run) is None:  # a second cancellation would also stop the cleanup jobs
                await node.cancel(run.id, f"cancelled by {person.login}", person)

    async def _approve(self, pull: Document, head: str) -> None:
        if not is_from_fork(pull):
            raise _Refused("only pull requests from forks are approved by comment")
        if self.comment.command.commit.lower() != head:  # the reply omits the head, which nobody may have reviewed
            raise _Refused("it needs the full ID of the pull request's current head commit")
        runs = self.people.node.runs
        request = runs.find_by_trigger(find_request_key(runs, self.repository.id, self.comment.number, head))
        if request is None and self.people.node.now().wall_ms < self.comment.written_ms + RETRY_MS_MAX:
            raise TryLater("the commit is not recorded yet")
        if request is None or get_decision(request, runs) == "rejected":
            raise _Refused("this commit is not waiting for approval")
        if get_decision(request, runs) == "pending":
            await self.people.decide(self.comment.person, request.id)


def _describe_failure(error: UserError, api: GitHubApi) -> str:
    if isinstance(error, _Refused):
        return error.message
    if isinstance(error, ApiError):
        hint = f"; {ADMINISTRATOR_HINT}" if api.host.dialect.hides_permissions else ""
        return f"the polling machine's token may not read the permissions of users{hint}"
    return f"the polling machine's log has the reason ({error.code})"


def _get_time(run: Run) -> int:
    return run.origin.submitted_ms if run.origin else 0
