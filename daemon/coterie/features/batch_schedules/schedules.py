"""Finds the registrations that have batches, and converts them for one run."""

import json
import tarfile
from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any, Final

import structlog
import trio

from coterie.cluster.health_checks import CheckView
from coterie.cluster.triggers.launcher import read_registration
from coterie.node.interface import Node
from coterie.node.ports.blobs import Blobs
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.system.disk import translate_disk_errors
from coterie_protocols.clock.ops import Register
from coterie_protocols.errors import BadMessage, UserError, format_truncated_list
from coterie_protocols.names import BATCH_SUFFIX, PILOT_LABEL, STATE_LABEL, PeerId
from coterie_protocols.scheduling.triggers.registrations import Registration
from coterie_protocols.sync.messages import FORMATS_VERSION
from coterie_protocols.workflow.blobs.registration import RegisteredWorkflow, encode_registration

COMMAND_DIRECTORY: Final = "exec/"
"""Where the workflow files of commands appear to be."""

log = structlog.get_logger(__name__)


class NotConvertible(UserError):
    """A schedule can run only as batches."""


@dataclass(frozen=True, slots=True)
class BatchSchedules:
    """`scratch` is a directory for temporary files."""

    node: Node
    blobs: Blobs
    fetcher: BlobFetcher
    scratch: Path

    async def convert(self, registration: Registration) -> Register:
        """Return the op from which to start a run, whose blobs are stored here. Raise UserError or BadMessage.

        A schedule that cannot be converted starts as it is. Its run then fails visibly, unless 0.7.0 members take it.
        """
        op = registration.op
        if op.shared:
            return op
        author = registration.header.author
        await self.fetcher.require((op.workflow,), (author,), member=author)
        workflow = read_registration(self.blobs, op.workflow)
        document = _parse_batches(workflow)
        if document is None or self._needs_older_members(document):
            return op
        try:
            if workflow.file.startswith(COMMAND_DIRECTORY):
                text, op = await self._convert_command(document, op, author)
            else:
                text = self._convert_workflow(document)
        except NotConvertible as error:
            log.warning("cannot convert the batches of a schedule", workflow=op.name, reason=error.message)
            return op
        return replace(op, workflow=self.blobs.put(encode_registration(replace(workflow, text=text))))

    def _needs_older_members(self, document: dict[str, Any]) -> bool:
        """A converted run would wait for an upgrade, because members of 0.7.0 do not take its jobs."""
        workers = self.node.members.find_with_role("work")
        older = select_older(self.node, workers)
        newer = [peer for peer in workers if peer not in older]
        jobs = [job["runs-on"] for job in document["jobs"].values()]
        older_suffice = all(can_run(self.node, older, labels) for labels in jobs)
        return older_suffice and not all(can_run(self.node, newer, labels) for labels in jobs)

    async def _convert_command(self, document: dict[str, Any], op: Register, author: PeerId) -> tuple[str, Register]:
        from coterie.features.batch_schedules.commands import convert_command  # slow to import

        if op.source is None:
            raise NotConvertible("it has no items")
        await self.fetcher.require((op.source,), (author,), member=author)
        source = await self.blobs.materialize(op.source)
        with translate_disk_errors(self.scratch), NamedTemporaryFile(dir=self.scratch, prefix="upload-") as file:
            with _explain_failure():
                text = await trio.to_thread.run_sync(convert_command, document, self._machines, source, Path(file.name))
            return text, replace(op, source=await trio.to_thread.run_sync(self.blobs.put_file, Path(file.name)))

    def _convert_workflow(self, document: dict[str, Any]) -> str:
        from coterie.features.batch_schedules.workflows import convert_workflow  # slow to import

        with _explain_failure():
            return convert_workflow(document, self._machines)

    @property
    def _machines(self) -> int:
        return max(1, len(self.node.members.find_with_role("work")))

    def check(self) -> Iterator[CheckView]:
        """Name the schedules that cannot be converted, and those that a member of 0.7.0 may start as batches."""
        members = self.node.members
        starters = ", ".join(sorted(map(members.get_name, select_older(self.node, members.find_with_role("submit")))))
        names: list[str] = []
        for name, workflow, document in self._iter_stored():
            try:
                if not workflow.file.startswith(COMMAND_DIRECTORY):
                    self._convert_workflow(document)
            except NotConvertible as error:
                problem = f"the schedule {name} has batches that cannot be converted: {error.message}"
                yield CheckView("schedules", "fail", problem, explain_registration(name, workflow.file))
            else:
                names.append(name)
        if names and starters:
            problem = f"{format_truncated_list(names)} can still start as batches on machines before 0.8.0: {starters}"
            yield CheckView("schedules", "warn", problem, "upgrade them: coterie peer upgrade HOST")

    def _iter_stored(self) -> Iterator[tuple[str, RegisteredWorkflow, dict[str, Any]]]:
        for name, registration in self.node.coterie.registrations.items():
            if registration.op.shared or not self.blobs.has(registration.op.workflow):
                continue
            try:
                workflow = read_registration(self.blobs, registration.op.workflow)
            except BadMessage:  # any submitter can register such a blob, which is reported when it has to start
                continue
            document = _parse_batches(workflow)
            if document is not None:
                yield name, workflow, document


def _parse_batches(workflow: RegisteredWorkflow) -> dict[str, Any] | None:
    """Return the generated workflow, or None unless it has a job of batches."""
    try:
        document: dict[str, Any] = json.loads(workflow.text)
        labels = {id_: set(job["runs-on"]) for id_, job in document["jobs"].items()}
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):  # such as a file that a user wrote
        return None
    candidates = (labels[id_] for id_ in labels if id_.endswith(BATCH_SUFFIX))
    return document if any(STATE_LABEL in job and PILOT_LABEL not in job for job in candidates) else None


@contextmanager
def _explain_failure() -> Generator[None]:
    try:
        yield
    except UserError as error:
        raise NotConvertible(error.message) from None
    except (ValueError, LookupError, TypeError, AttributeError, tarfile.TarError) as error:
        raise NotConvertible(f"it is not as Coterie has generated it: {error!r}") from None


def explain_registration(name: str, file: str) -> str:
    if file.startswith(COMMAND_DIRECTORY):
        return f"to schedule it again, repeat its command `coterie exec --cron ... --name {name} ...`"
    return f"to schedule it again, repeat its call `Client().register({name!r}, ...)`"


def select_older(node: Node, peers: Iterable[PeerId]) -> list[PeerId]:
    """Return the members that run 0.7.0, and therefore batches."""
    return [peer for peer in peers if peer != node.me and node.members.get_version(peer) < FORMATS_VERSION]


def can_run(node: Node, peers: Iterable[PeerId], labels: Iterable[str]) -> bool:
    """A machine that is paused or draining counts, because it takes jobs again."""
    capacity = node.capacity
    wanted = [str(label) for label in labels]
    workers = (peer for peer in peers if capacity.offers(peer, wanted))
    return any(
        capacity.get_slots(peer) or capacity.get_pause_reason(peer) or capacity.is_draining(peer) for peer in workers
    )
