"""Reads job logs from whichever peer has them."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass

import trio

from coterie.cluster.runs.missing_blobs import MissingBlobErrors
from coterie.cluster.view_builders import find_task_specs
from coterie.node.ports.blobs import Blobs
from coterie.node.ports.network import Network, Unreachable
from coterie.node.ports.tasks import Logs
from coterie.node.store.blobs.file_blobs import matches_cid
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.node.transfer.disk_quotas import QuotaExceeded
from coterie.node.transfer.fetch_server import closing, read_blob
from coterie.system.disk import DiskFailed
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotFound, TryLater, format_truncated_list, suggest_names
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.authority.approval import get_gate
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.tasks.task import ClaimRecord
from coterie_protocols.sync.requests import LogRequest, encode_request


@dataclass(frozen=True, slots=True)
class RunLogs:
    """Reads the log of an attempt from a local log file, from a blob, or from the peer that runs or ran it."""

    replica: ReplicaQueries
    local_logs: Logs
    blobs: Blobs
    blob_fetcher: BlobFetcher
    network: Network

    @asynccontextmanager
    async def read(
        self, run: Run, job: str, attempt: int | None, offset: int, follow: bool
    ) -> AsyncGenerator[AsyncIterator[bytes]]:
        """Stream a job's log. If `attempt` is None, use the effective attempt. May raise NotFound."""
        run, claim = self._locate(run, job, attempt)
        task, number = claim.op.task, claim.op.attempt
        done = self.replica.runs.get_result(run, task)
        log = self._get_log_blob(run, claim)
        if (
            done is not None
            and log is None
            and (spec := run.specs.get(task)) is not None
            and get_gate(spec) is not None
        ):
            raise NotFound(f"{spec.job} has no log because it never ran: {done.op.reason}")
        if self._is_in_file(run, claim, log) and await self._is_file_intact(run, claim, log):
            async with closing(self.local_logs.read(run.id, task, number, offset, follow)) as chunks:
                yield chunks
        elif log is not None and await self._fetch_log(log, task, claim.author, run):
            async with aclosing(read_blob(self.blobs, log, offset)) as chunks:
                yield chunks
        else:
            request = LogRequest(run.id, task, number, max(offset, 0), follow)
            async with aclosing(self._stream_remote_log(claim.author, request)) as chunks:
                yield chunks

    def is_local(self, run: Run, job: str) -> bool:
        """Return whether the log of the effective attempt is stored on this machine. May raise NotFound."""
        run, claim = self._locate(run, job, None)
        log = self._get_log_blob(run, claim)
        return (log is not None and self.blobs.has(log)) or self._is_in_file(run, claim, log)

    def _locate(self, run: Run, job: str, attempt: int | None) -> tuple[Run, ClaimRecord]:
        """Return the run and the claim of a job's log. A reused result that has no log leads to its first run."""
        task = self._find_task(run, job)
        claim, done = self._find_claim(run, task, attempt), self.replica.runs.get_result(run, task)
        is_without_log = done is not None and done.op.claim == claim.cid and done.op.log is None
        source = self.replica.runs.find_result_source(run, task) if is_without_log else None
        return (run, claim) if source is None else (source, self._find_claim(source, task, None))

    def _is_in_file(self, run: Run, claim: ClaimRecord, log: Cid | None) -> bool:
        """Return whether the log must be read from a local log file, because no local blob contains it."""
        if not self._ran_locally(run, claim) or (log is not None and self.blobs.has(log)):
            return False
        return log is None or self.local_logs.find_finished(run.id, claim.op.task, claim.op.attempt) is not None

    async def _is_file_intact(self, run: Run, claim: ClaimRecord, log: Cid | None) -> bool:
        """Return whether the local log file matches the log's CID. The log of an unfinished attempt has none."""
        path = self.local_logs.find_finished(run.id, claim.op.task, claim.op.attempt)
        return log is None or path is None or await trio.to_thread.run_sync(matches_cid, log, lambda: path.open("rb"))

    async def _fetch_log(self, log: Cid, task: str, worker: PeerId, run: Run) -> bool:
        """Store a log locally. Return False if it does not fit into the worker's quota, or on the disk."""
        submitter = () if run.submission is None else (run.submission.header.author,)
        try:
            await self.blob_fetcher.require((log,), (worker, *submitter), member=worker)
        except (QuotaExceeded, DiskFailed):
            return False
        except TryLater:
            missing_blobs = MissingBlobErrors(self.replica, self.blobs, self.network)
            raise missing_blobs.build_error(run, f"the log of {task}", log, (worker, *submitter)) from None
        return True

    def _ran_locally(self, run: Run, claim: ClaimRecord) -> bool:
        return claim.author == self.replica.me and self.replica.runs.find_result_source(run, claim.op.task) is None

    async def _stream_remote_log(self, holder: PeerId, request: LogRequest) -> AsyncGenerator[bytes]:
        try:
            async with self.network.fetch(holder, encode_request(request)) as chunks:
                async for chunk in chunks:
                    yield chunk
        except Unreachable as error:
            if holder in self.replica.members.former:
                name = self.replica.members.get_name(holder)
                raise NotFound(f"{name} had this attempt's log, but was removed from the coterie") from None
            message = f"cannot fetch the log from the machine that has it: {error}"
            raise TryLater(message, "try again in a moment; see: coterie peer list") from None

    def _find_task(self, run: Run, job: str) -> str:
        specs = find_task_specs(run, job)
        if len(specs) == 1:
            return specs[0].id
        if run.submission is not None and run.submission.op.placement == "run":
            return next(iter(run.specs))
        if specs:
            raise NotFound(
                f"several jobs match {job!r} in run {run.id}",
                f"jobs: {format_truncated_list(spec.id for spec in specs)}",
            )
        raise NotFound(
            f"job {job!r} not found in run {run.id}", suggest_names(job, [spec.id for spec in run.specs.values()])
        )

    def _find_claim(self, run: Run, task: str, attempt: int | None) -> ClaimRecord:
        claims = run.get_claims(task)
        state = self.replica.runs.get_task_state(run, task)
        if attempt is None and state.claim is not None:
            ran = state.done is None or state.done.op.log is not None
            # If the job was abandoned instead of retried, the superseded claim has its log.
            superseded = state.claim.op.supersedes
            return next((claim for claim in claims if not ran and claim.cid == superseded), state.claim)
        attempt_claims = [claim for claim in claims if claim.op.attempt == attempt]
        if not attempt_claims:
            subject = f"attempt {attempt} of {task}" if attempt else task
            raise NotFound(f"{subject} has no log because it has not started", f"see: coterie status {run.id}")
        return min(attempt_claims, key=lambda claim: claim.order)

    def _get_log_blob(self, run: Run, claim: ClaimRecord) -> Cid | None:
        """Return the log blob of an attempt, or None unless that attempt has recorded a result."""
        done = self.replica.runs.get_result(run, claim.op.task)
        if done is None or done.op.claim != claim.cid:
            done, _ = self.replica.runs.get_claim_outcome(run, claim)
        return done.op.log if done else None
