"""Brings a workflow's registration up to date before a schedule or another run starts the workflow."""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Final

import structlog
import trio

from coterie.cluster.workflow_modes import read_modes
from coterie.forge.events.pushes import BRANCH
from coterie.forge.repositories.cursors import SharedCursors
from coterie.forge.repositories.names import build_name_prefix
from coterie.forge.repositories.repository_sync import RepositorySync
from coterie.forge.repositories.subscription import Subscription
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie_protocols.clock.ops import RunId
from coterie_protocols.clock.transitions import derive_chain_id
from coterie_protocols.effects import StartWorkflow
from coterie_protocols.errors import TryLater, UserError
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.scheduling.triggers.registrations import Registration
from coterie_protocols.scheduling.triggers.workflow_starter import SCHEDULE
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted

REFRESH_S_MAX: Final = 20.0
"""How long a triggered run waits for the newest commit. A scheduled one then starts with the last known commit."""
FORGE_CHECK_S_MAX: Final = 5.0

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class WorkflowRefresher:
    """`subscribe` returns this machine's access to a repository, if it has any."""

    sync: RepositorySync
    blob_fetcher: BlobFetcher
    subscribe: Callable[[str], Awaitable[Subscription | None]]
    list_repositories: Callable[[], Iterable[Repository]]

    async def refresh(self, start: StartWorkflow) -> None:
        """Sync the repository of a workflow that this machine has registered.

        A schedule always looks for a newer commit. Any other event needs at least the head of the default branch that
        the run that it follows may have tested. Raise TryLater if the registration stays older.
        """
        replica, name = self.sync.replica, start.trigger_key.workflow
        registration = replica.coterie.registrations.get(name)
        repository = next((item for item in self.list_repositories() if name.startswith(build_name_prefix(item))), None)
        if registration is None or repository is None:
            return
        if start.event == SCHEDULE and await self._is_returned(registration, repository):
            raise TryLater("it has moved here, but is enabled on the forge again", "see: coterie repository migrate")
        if registration.header.author != replica.me:
            return
        if start.event == SCHEDULE:
            await self._fetch_head(repository)
        elif registration.op.shared:
            if is_ahead := await self._follows_unrecorded_commit(start, repository):
                await trio.sleep(self.sync.lag_s)  # until then, a replica of the forge may not have that commit
            if is_ahead or not await self._is_current(name, repository):
                fetched = await self._fetch_head(repository)
                if (is_ahead and not fetched) or not await self._is_current(name, repository, fetched):
                    raise TryLater("it is not registered from the newest commit yet", "see: coterie repository list")

    async def _is_returned(self, registration: Registration, repository: Repository) -> bool:
        """Return whether the forge shows that it runs a moved workflow. Schedules continue while it does not answer."""
        if "moved" not in read_modes(self.sync.starter.node, repository.id).values():
            return False
        file = (await self.sync.starter.registry.fetch_listener(registration)).file
        with trio.move_on_after(FORGE_CHECK_S_MAX):
            try:
                subscription = await self.subscribe(repository.id)
                return subscription is not None and bool(await subscription.find_returned([file]))
            except UserError as error:
                log.warning("cannot read the state of a workflow", repository=repository.name, reason=error.message)
        return False

    async def _follows_unrecorded_commit(self, start: StartWorkflow, repository: Repository) -> bool:
        """Return whether the followed run is for a commit of the default branch whose push is not recorded.

        The runs for a deleted ref or a pull request use the head that their poller has fetched, recorded or not.
        """
        replica, topic, ref = self.sync.replica, repository.cursor_topic, BRANCH + repository.default_branch
        run = replica.runs.get(RunId(start.subject))
        if run is None or run.submission is None:
            return False
        op, provenance = run.submission.op, replica.coterie.repositories.get_provenance(run)
        if provenance is None or provenance.repository_id != repository.id or op.facts is None or op.facts.ref != ref:
            return False
        if op.forge_order is None or op.forge_order.chain == derive_chain_id(topic, ref):
            return False
        author = run.submission.header.author
        await self.blob_fetcher.require((op.plan,), (author,), member=author)
        commit = decode_submission_untrusted(self.sync.starter.blobs.read_bytes(op.plan)).git.sha
        return not any(item.cursors.get(ref) == commit for item in replica.transitions.iterate_history(topic, ref))

    async def _fetch_head(self, repository: Repository) -> str:
        """Sync a repository and return the head of its default branch, or an empty string on failure."""
        with trio.move_on_after(REFRESH_S_MAX):
            try:
                subscription = await self.subscribe(repository.id)
            except UserError as error:
                log.warning("cannot fetch the newest commit", repository=repository.name, reason=error.message)
                return ""
            if subscription is not None and not subscription.repository.state:
                state, ref = await self.sync.sync(subscription), subscription.default_ref
                head = state.refs.get(ref, "")
                await self.sync.wait_for_confirmation(repository, ref, head)
                return "" if state.problem else head
        return ""

    async def _is_current(self, name: str, repository: Repository, fetched: str = "") -> bool:
        """Return False if a workflow is registered from neither the recorded head nor the `fetched` one."""
        starter, replica, ref = self.sync.starter, self.sync.replica, BRANCH + repository.default_branch
        if (registration := replica.coterie.registrations.get(name)) is None:
            return True
        commit = (await starter.registry.fetch_listener(registration)).git.sha
        recorded = SharedCursors(starter.node, repository.cursor_topic).read_ref(ref)
        return replica.coterie.registrations.get(name) == registration and commit in (fetched, recorded or commit)
