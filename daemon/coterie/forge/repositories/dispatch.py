"""`workflow_dispatch` on any branch or tag of a repository, requested on any member.

A member that cannot reach the repository asks the poller through a note, which names a blob with the request. The
poller replaces the note with its answer. The note's key ends with the member's ID, so no other submitter can write it.
"""

import secrets
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

import structlog
import trio
from pydantic import BaseModel, ValidationError

from coterie.cluster.repository_records import update_notes
from coterie.cluster.triggers.automatic_runs import place_at_commit
from coterie.forge.client.responses import ApiError
from coterie.forge.events.events import RepositoryEvent
from coterie.forge.events.payloads import complete_event
from coterie.forge.events.pushes import BRANCH, TAG, Refs, read_refs
from coterie.forge.repositories.commit_workflows import CommitWorkflows
from coterie.forge.repositories.git import GitReadError
from coterie.forge.repositories.repository_sync import RepositorySync, SyncState, format_with_hint
from coterie.forge.repositories.subscription import Subscription, shadows_pull_request
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.system.error_boundaries import contain_errors
from coterie_protocols.clock.ops import RunId
from coterie_protocols.clock.people import Person
from coterie_protocols.encoding import blob_cid_from_text_untrusted
from coterie_protocols.errors import BadMessage, NotAllowed, NotFound, TryLater, UserError
from coterie_protocols.formats.ref_names import expand_ref, shorten_ref
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.finality.chains import OutdatedTransition
from coterie_protocols.scheduling.repositories import DISPATCH_TOPIC
from coterie_protocols.workflow.planning.inputs import DISPATCH

ANSWER_S_MAX: Final = 25.0
REQUEST_AGE_MS_MAX: Final = 300_000
"""The age at which the request of a member that has gone away is no longer served."""
REQUEST_BYTES_MAX: Final = 1024 * 1024
PLACEMENTS_MAX: Final = 3
"""How often a dispatch reads its ref, if the voters prefer another poller's record of that ref each time."""
_REQUEST, _RUN, _ERROR = "request ", "run ", "error "

log = structlog.get_logger(__name__)


def generate_nonce() -> str:
    return secrets.token_hex(8)


class DispatchRequest(BaseModel):
    """The workflow file to run. An empty `ref` means the default branch."""

    path: str
    ref: str
    inputs: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class DispatchCause:
    """Who asks for a dispatch. Policies must allow all `requesters`. The `subject` identifies the event."""

    requesters: tuple[PeerId, ...]
    actor: str
    actor_id: str = ""
    has_unconfirmed_actor: bool = False
    person: Person | None = None
    upstream_people: tuple[str, ...] = ()
    subject: str = field(kw_only=True)


@dataclass(frozen=True, slots=True)
class Dispatcher:
    """Dispatches workflows. `subscribe` returns this machine's subscription to a repository, if it has access."""

    sync: RepositorySync
    blob_fetcher: BlobFetcher
    subscribe: Callable[[str], Awaitable[Subscription | None]]
    is_leader: Callable[[str], bool]

    async def dispatch(self, repository_id: str, path: str, ref: str, inputs: Mapping[str, str]) -> RunId:
        """Run a workflow at the current head of a ref. Raise UserError on failure."""
        request = DispatchRequest(path=path, ref=ref, inputs=inputs)
        nonce = generate_nonce()
        node = self.sync.starter.node
        try:
            if (subscription := await self.subscribe(repository_id)) is not None:
                return await self._start(subscription, request, self._build_cause(node.me, nonce))
        except (ApiError, GitReadError) as error:
            if self.is_leader(repository_id):
                raise
            log.info("asking the poller to dispatch a workflow", workflow=path, reason=error.message)
        key = f"{repository_id}/{nonce}/{node.me}"
        blob = self.sync.starter.blobs.put(request.model_dump_json().encode())
        answer = ""
        with node.changes.watch() as changes:
            await node.write_notes(DISPATCH_TOPIC, {key: f"{_REQUEST}{blob}"})
            with trio.move_on_after(ANSWER_S_MAX):
                while not answer or answer.startswith(_REQUEST):
                    await changes.wait()
                    note = node.coterie.get_notes(DISPATCH_TOPIC).get(key)
                    answer = note.text if note else ""
        await node.write_notes(DISPATCH_TOPIC, {key: ""})
        if answer.startswith(_RUN):
            return RunId(answer.removeprefix(_RUN))
        if answer.startswith(_ERROR):
            raise UserError(answer.removeprefix(_ERROR))
        raise TryLater("the machine that polls the repository did not answer", "see: coterie repository list")

    async def dispatch_for(
        self, person: Person, repository_id: str, path: str, ref: str, inputs: Mapping[str, str]
    ) -> RunId:
        """Like `dispatch`, but never through the poller: the member that vouches for a person must write the op."""
        cause = DispatchCause((self.sync.replica.me,), person.login, person.id, person=person, subject=generate_nonce())
        return await self.dispatch_here(repository_id, DispatchRequest(path=path, ref=ref, inputs=inputs), cause)

    async def dispatch_here(self, repository_id: str, request: DispatchRequest, cause: DispatchCause) -> RunId:
        if (subscription := await self.subscribe(repository_id)) is None:
            raise NotFound("repository not found")
        return await self._start(subscription, request, cause)

    def _build_cause(self, member: PeerId, nonce: str) -> DispatchCause:
        return DispatchCause((member,), self.sync.replica.members.get_name(member), subject=nonce)

    async def run(self) -> None:
        """Answer the requests for the repositories that this machine polls, until cancelled."""
        node = self.sync.starter.node
        with node.changes.watch() as changes:
            async for change in changes:
                notes = node.coterie.get_notes(DISPATCH_TOPIC) if change is None else {}
                for key, note in notes.items():
                    is_open = note.text.startswith(_REQUEST) and node.now().wall_ms - note.time_ms < REQUEST_AGE_MS_MAX
                    if is_open and self.is_leader(key.partition("/")[0]):
                        await self._answer(key, note.text.removeprefix(_REQUEST))

    async def _answer(self, key: str, text: str) -> None:
        try:
            with contain_errors():
                try:
                    answer = _RUN + await self._serve(key, text)
                except (BadMessage, ValidationError):
                    answer = f"{_ERROR}the request is malformed"
        except UserError as error:
            answer = _ERROR + format_with_hint(error)
        try:
            await update_notes(self.sync.starter.node, DISPATCH_TOPIC, {key: answer})
        except UserError as error:
            log.warning("cannot answer a dispatch request", request=key, reason=error.message)

    async def _serve(self, key: str, cid: str) -> RunId:
        (repository_id, _, nonce), member = key.partition("/"), key.rpartition("/")[2]
        blob, blobs = blob_cid_from_text_untrusted(cid), self.sync.starter.blobs
        await self.blob_fetcher.require((blob,), (PeerId(member),), member=PeerId(member))
        subscription = await self.subscribe(repository_id)
        if subscription is None or len(data := blobs.read_bytes(blob)) > REQUEST_BYTES_MAX:
            raise NotAllowed("the poller cannot serve the request", "see: coterie repository list")
        cause = self._build_cause(PeerId(member), nonce)
        return await self._start(subscription, DispatchRequest.model_validate_json(data), cause)

    async def _start(self, subscription: Subscription, request: DispatchRequest, cause: DispatchCause) -> RunId:
        for _ in range(PLACEMENTS_MAX - 1):
            try:
                return await self._start_at_head(subscription, request, cause)
            except OutdatedTransition as error:
                log.info("reading a ref again for a dispatch", workflow=request.path, reason=error.message)
        return await self._start_at_head(subscription, request, cause)

    async def _start_at_head(self, subscription: Subscription, request: DispatchRequest, cause: DispatchCause) -> RunId:
        name = subscription.repository.name
        async with self.sync.states.setdefault(subscription.repository.id, SyncState(subscription)).lock:
            git = await subscription.fetch(())
        refs, wanted = await read_refs(git), request.ref or subscription.default_ref
        # Clients put the prefix of branches before every short name, also that of a tag.
        short = shorten_ref(wanted) if wanted.startswith(BRANCH) else wanted
        ref = next((ref for ref in expand_ref(short, BRANCH, TAG) if ref in refs), None)
        if shadows_pull_request(ref or BRANCH + short):
            raise NotAllowed(
                f"{short} of {name} is named like a pull request's ref, so it can have a fork's unapproved commit",
                "push the commit to a branch with another name",
            )
        if ref is None:
            raise NotFound(f"{name} has no branch or tag {short}", "push it first")
        if not subscription.allows(ref):
            raise NotAllowed(
                f"{short} of {name} is not among the watched or allowed refs", "see: coterie repository list"
            )
        if subscription.repository.is_shared and subscription.cursors.take_snapshot().values.get(ref) != refs[ref]:
            refs = await self._catch_up(subscription, ref)
        workflows = CommitWorkflows(self.sync.starter, self.sync.track_renames(subscription), git)
        text = (await workflows.read_files(refs[ref])).get(request.path)
        if text is None or not workflows.is_enabled(request.path, text):
            raise NotFound(f"{short} of {name} has no workflow {request.path} that runs here", "choose another --ref")
        event = RepositoryEvent(
            name=DISPATCH,
            subject=cause.subject,
            ref=ref,
            commit=refs[ref],
            actor=cause.actor,
            payload={},
            inputs=request.inputs,
            requester=" ".join(cause.requesters),
            actor_id=cause.actor_id,
            has_unconfirmed_actor=cause.has_unconfirmed_actor,
            upstream_people=cause.upstream_people,
        )
        op = await workflows.build_run(request.path, await complete_event(subscription, git, event))
        op = replace(op, person=cause.person)
        await self.sync.wait_for_confirmation(subscription.repository, ref, refs[ref])
        return await self.sync.starter.automatic.submit(place_at_commit(self.sync.replica, op, ref, refs[ref]))

    async def _catch_up(self, subscription: Subscription, ref: str) -> Refs:
        """Record the latest push to a ref, so that a dispatched run has a place in its history. Return the refs."""
        state = await self.sync.sync(subscription, is_leader=False)
        if ref not in state.refs or subscription.cursors.take_snapshot().values.get(ref) != state.refs[ref]:
            raise TryLater(f"the latest push to {ref} is not recorded yet", "see: coterie repository list")
        return state.refs
