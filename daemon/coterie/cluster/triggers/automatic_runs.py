"""Submits the runs that no user asked for: those of pushes, schedules and `workflow_run` triggers."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final
from weakref import WeakValueDictionary

import structlog
import trio

from coterie.cluster.runs.splitter import Splitter
from coterie.node.interface import Node
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie_protocols.clock.ops import Register, RunId, Submit, get_referenced_blobs
from coterie_protocols.clock.transitions import build_transition, derive_chain_id
from coterie_protocols.effects import StartWorkflow
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.finality.chains import OutdatedTransition
from coterie_protocols.scheduling.triggers.registrations import Registration
from coterie_protocols.scheduling.triggers.workflow_starter import SCHEDULE, is_still_triggered

LAUNCHES_PER_WORKFLOW_MAX: Final = 4
"""A member that takes over a workflow evaluates all activities of the last hour, while it must renew its leases."""
CopyBlobs = Callable[[Sequence[Cid]], Awaitable[None]]
"""Returns once another member has stored the blobs, or once that has proved impossible."""
ConvertRegistration = Callable[[Registration], Awaitable[Register]]
"""Returns the op from which a run starts, in place of one with an older format. Raises UserError or BadMessage."""

log = structlog.get_logger(__name__)


async def keep_registration(registration: Registration) -> Register:
    return registration.op


@dataclass(frozen=True, slots=True)
class AutomaticSubmitter:
    """Submits runs that have to survive the failure of this machine, because no user would submit them again."""

    node: Node
    copy_blobs: CopyBlobs

    async def copy_blobs_of(self, runs: Sequence[Submit]) -> None:
        for op in runs:
            await self.copy_blobs(get_referenced_blobs(op))

    async def submit(self, op: Submit) -> RunId:
        """Return the run of the op's trigger key, submitting it if there is none. Raise UserError if it is refused.

        The voters choose among the runs that several pollers submit for one trigger of a repository.
        """
        await self.copy_blobs_of((op,))
        node, key = self.node, op.trigger_key
        if key is not None and (existing := node.runs.find_by_trigger(key)) is not None:
            return existing.id  # another member was faster
        topic = find_cursor_topic(node, op)
        if key is None or op.forge_order is None or op.facts is None or topic is None:
            return await self.node.submit(op)
        # The key contains the repository's name, so a member may have used another one before or after a rename.
        subject = derive_chain_id(op.facts.workflow or key.workflow, key.key)
        head = next(node.transitions.iterate_history(topic, subject), None)
        if head is not None and (existing := node.transitions.find_run(head)) is not None:
            return existing.id
        transition = build_transition(topic, subject, head, {}, node.me, self.node.now().wall_ms)
        order = replace(op.forge_order, awaited=(*op.forge_order.awaited, transition.ref))
        run = await self.node.observe((transition,), (replace(op, forge_order=order),))
        assert run is not None, "a submitted run has an ID"
        return run


def find_cursor_topic(replica: ReplicaQueries, op: Submit) -> str | None:
    """Return the topic of the transitions of a run's repository, or None if the run cannot have any."""
    provenance = op.facts.provenance if op.facts else None
    if provenance is None or not provenance.is_fetched:
        return None
    repository = replica.coterie.repositories.get(provenance.repository_id)
    is_poller = replica.coterie.repositories.is_poller(replica.me)
    return repository.cursor_topic if repository and repository.is_shared and is_poller else None


def place_at_commit(replica: ReplicaQueries, op: Submit, ref: str, commit: str, key: str = "") -> Submit:
    """Give a run that no poll has started the place of its commit in the history of its ref or pull request.

    Raise OutdatedTransition if it has none, because the run could then not be ordered among the ref's deployments.
    """
    topic = find_cursor_topic(replica, op)
    if topic is None:
        return op
    if (order := replica.transitions.locate_commit(topic, ref, commit, key)) is None:
        raise OutdatedTransition(f"the push of {commit[:7]} to {ref} is not recorded", "see: coterie repository list")
    return replace(op, forge_order=order)


@dataclass(frozen=True, slots=True)
class TriggerLauncher:
    """Implements the `Launcher` port.

    `prepare` returns the run for a trigger, or None if the workflow's filters exclude it. `refresh_workflow` registers
    a workflow again if an event needs a newer commit of its repository, and raises UserError if the event must wait.
    """

    submitter: AutomaticSubmitter
    blob_fetcher: BlobFetcher
    prepare: Callable[[StartWorkflow, ReplicaQueries], Submit | None]
    refresh_workflow: Callable[[StartWorkflow], Awaitable[None]]
    splitter: Splitter | None = None
    convert: ConvertRegistration = keep_registration
    _limiters: WeakValueDictionary[str, trio.CapacityLimiter] = field(default_factory=WeakValueDictionary)

    async def launch(self, start: StartWorkflow) -> None:
        limiter = self._limiters.setdefault(start.trigger_key.workflow, trio.CapacityLimiter(LAUNCHES_PER_WORKFLOW_MAX))
        async with limiter:
            await self._launch(start)

    async def _launch(self, start: StartWorkflow) -> None:
        node, workflow, trigger_key = self.submitter.node, start.trigger_key.workflow, start.trigger_key.key
        try:
            await self.refresh_workflow(start)
            registration = node.coterie.registrations.get(workflow)
            has_run = node.runs.find_by_trigger(start.trigger_key) is not None
            if registration is None or has_run or not _is_ours_to_start(start, registration, node):
                return
            start = replace(start, register=await self.convert(registration), author=registration.header.author)
            required_blobs = (start.register.workflow,) if start.plan is None else (start.register.workflow, start.plan)
            await self.blob_fetcher.require(required_blobs, (start.author,), member=start.author)
            submit = self.prepare(start, node)
            if submit is None:
                await node.skip_trigger(start.trigger_key)
                return
            run = await self.submitter.submit(await self.splitter.split_tests(submit) if self.splitter else submit)
        except (UserError, BadMessage) as error:
            log.warning("registered workflow not started", workflow=workflow, occasion=trigger_key, reason=str(error))
        except Exception:  # another member's plan or registration must not stop each member that evaluates it
            log.exception("registered workflow not started", workflow=workflow, occasion=trigger_key)
        else:
            log.info("registered workflow started", workflow=workflow, occasion=trigger_key, run=run)


def _is_ours_to_start(start: StartWorkflow, registration: Registration, replica: ReplicaQueries) -> bool:
    """A shared registration has no owner, so its run would count as this member's, whoever chose its files."""
    author = registration.header.author
    is_pollers_schedule = start.event == SCHEDULE and replica.coterie.repositories.is_poller(author)
    is_taken_over = registration.op.shared and author != replica.me and not is_pollers_schedule
    return not is_taken_over and is_still_triggered(start, registration, replica.runs.get)
