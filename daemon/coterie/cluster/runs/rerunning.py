"""Makes the op that asks again for a run that has ended."""

from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace

from coterie.cluster.requests import RerunRequest
from coterie.cluster.runs.submitting import with_facts
from coterie.cluster.secrets.value_store import KeptValues
from coterie.cluster.view_building import spec_of
from coterie.peer.copies import Copies
from coterie.ports.blobs import Blobs
from coterie.runner.jobs.contexts import needs_context
from coterie_protocols.clock.ops import Rerun, Submit, blobs_of
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, NotFound, TryLater, UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.run import Run
from coterie_protocols.workflow.deferred_jobs import expand_job
from coterie_protocols.workflow.document import decode_submission_untrusted, submission_to_bytes
from coterie_protocols.workflow.model import PlannedJob, Submission
from coterie_protocols.workflow.sealing import NotSealedForUs, Scoped, open_sealed_untrusted, recipients_untrusted
from coterie_protocols.workflow.value_names import TOKEN_NAME
from coterie_protocols.workflow.values_used import ALL, ValuesUsed, values_used

MEMBERS_NAMED_MAX = 5


class RunNotEnded(UserError):
    """Only a run that has ended can run again."""

    code = "still-runs"


class NothingToRepeat(UserError):
    """The request would repeat no job."""

    code = "nothing-to-repeat"


class SecretsMissing(UserError):
    """The secrets of the run were sealed for other members."""

    code = "secrets-missing"


@dataclass(frozen=True, slots=True)
class Repeater:
    """Repeats runs on the machine of the holder of `key`."""

    key: SigningKey
    replica: Replica
    blobs: Blobs
    copies: Copies
    values: KeptValues

    async def submission(self, run: Run, request: RerunRequest) -> Submit:
        """The op that asks for an ended run again, with the same plan, source tree and values. Raises UserError."""
        assert run.submission is not None, "only submitted runs are found"
        if not self.replica.runs.has_ended(run):
            raise RunNotEnded(
                f"the run {run.id} is still running",
                f"wait for its end: coterie workflow watch {run.id}; or end it: coterie workflow cancel {run.id}",
            )
        op, author = run.submission.op, run.submission.header.author
        submission = await self._plan_of(op, author)
        attempt, job = self.replica.runs.next_attempt(run), self._chosen(run, submission, request.job)
        rerun = Rerun(run.id, attempt, request.failed, job)
        self._check(run, rerun)
        secrets = self._sealed_anew(submission, author, request)
        plan = op.plan  # which others have: they need not have it from this machine before it is switched off
        if secrets != submission.secrets:
            plan = self.blobs.put(submission_to_bytes(replace(submission, secrets=secrets)))
        again = replace(
            op,
            plan=plan,
            tasks=self.replica.runs.rerun_specs(op.tasks, run, rerun),
            occasion=None,
            rerun=rerun,
        )
        return with_facts(again, submission)

    async def _plan_of(self, op: Submit, author: PeerId) -> Submission:
        """The plan of a run, once this machine has it and the source tree: others get them from here."""
        try:
            await self.copies.need(blobs_of(op), (author,))
            return decode_submission_untrusted(self.blobs.content(op.plan))
        except TryLater as error:
            message = f"the plan or the source tree of the run is not in reach: {error.message}"
            raise TryLater(message, "see: coterie peer list; or submit the workflow anew") from None
        except BadMessage as error:
            raise UserError(f"the plan of the run cannot be read: {error}", "submit the workflow anew") from None

    def _check(self, run: Run, rerun: Rerun) -> None:
        """Raises NothingToRepeat where the rerun would run no job."""
        assert run.submission is not None
        if not (rerun.failed or rerun.job):
            return
        if run.submission.op.placement == "run":
            message = "its jobs ran together on one machine (--placement run), and run again only together"
            raise NothingToRepeat(message, f"coterie workflow rerun {run.id}")
        views = [self.replica.runs.task(run, task) for task in self.replica.runs.tasks_to_rerun(run, rerun)]
        if not views:
            raise NothingToRepeat(
                f"nothing of the run {run.id} failed", f"run all of it: coterie workflow rerun {run.id}"
            )
        chosen = [view for view in views if rerun.job in (view.spec.id, view.spec.job)]
        if chosen and all(view.status == "skipped" and view.done is None for view in chosen):
            raise NothingToRepeat(
                f"{rerun.job} would be skipped again: {chosen[0].reason}", "run that again, and it follows by itself"
            )

    def _chosen(self, run: Run, submission: Submission, job: str | None) -> str:
        """The job's key, or the id of one cell, of the job that the user names. Raises NotFound."""
        if job is None:
            return ""
        known = job in run.specs or any(spec.job == job for spec in run.specs.values())
        named = [] if known else [run.specs[id] for name, id in self._names(run, submission) if name == job]
        specs = named or spec_of(run, job)
        if len(specs) == 1:
            return specs[0].id
        keys = {spec.job for spec in specs}
        if len(keys) == 1 and (named or job in keys):
            return keys.pop()
        listed = ", ".join(spec.id for spec in specs or run.specs.values())
        raise NotFound(f"{'several jobs match' if specs else 'no job'} {job!r} in run {run.id}", f"jobs: {listed}")

    def _names(self, run: Run, submission: Submission) -> Iterator[tuple[str, str]]:
        """The workflow's name for each job, and its id."""
        for job in submission.plan.jobs:
            cells = [spec for spec in run.specs.values() if spec.job == job.job]
            planned: tuple[PlannedJob, ...] = (job,)
            if job.deferred and cells:
                with suppress(UserError):
                    needs = self.replica.runs.need_results(run, cells[0])
                    planned = expand_job(submission, job.job, needs_context(needs))
            yield from ((each.name, each.id) for each in planned if each.id in run.specs)

    # -- secrets --------------------------------------------------------------------------------------------------

    def _sealed_anew(self, submission: Submission, author: PeerId, request: RerunRequest) -> str:
        """The secrets of the run, for the members that may work now, with those that are given over them."""
        used = values_used(submission.files.values())
        workers = self.replica.members.with_role("work")
        if not request.secrets and (not submission.secrets or self._may_stay(submission.secrets, author, workers)):
            return submission.secrets
        earlier = self._secrets_of(submission, author, used, request)
        return self.values.sealed_secrets(used, request.secrets, self.key.peer_id, workers, earlier)

    def _may_stay(self, sealed: str, author: PeerId, workers: Collection[PeerId]) -> bool:
        """Was it this machine that sealed them, for all that may work now?"""
        try:
            return author == self.key.peer_id and recipients_untrusted(sealed).issuperset(workers)
        except BadMessage:
            return False

    def _secrets_of(self, submission: Submission, author: PeerId, used: ValuesUsed, request: RerunRequest) -> Scoped:
        if not submission.secrets:
            return {}
        try:
            return open_sealed_untrusted(submission.secrets, author, self.key)
        except BadMessage as error:
            raise UserError(f"the secrets of the run cannot be read: {error}", "submit the workflow anew") from None
        except NotSealedForUs:
            kept = self.values.secrets.scoped() if author == self.key.peer_id else {}
        # The plan does not tell of which repository it is, so any name that one has a value of may mean another here.
        bound = self.values.secrets.bound_names() if author == self.key.peer_id else frozenset[str]()
        ruled = self.values.environments.names()  # it does not tell either which ones were open to the run
        kept = {
            scope: {name: inner[name] for name in inner if name not in bound}
            for scope, inner in kept.items()
            if scope not in ruled
        }
        had = {name.upper() for name in request.secrets}.union(*kept.values())
        lacking = (used.secrets | (bound if ALL in used.secrets else set())) - had - {ALL, TOKEN_NAME}
        if lacking or not had:
            raise self._missing(submission, lacking)
        return kept

    def _missing(self, submission: Submission, lacking: set[str]) -> SecretsMissing:
        holders = recipients_untrusted(submission.secrets)
        names = [self.replica.members.name_of(peer) or peer for peer in self.replica.members if peer in holders]
        where = f"rerun it on {' or '.join(names[:MEMBERS_NAMED_MAX])}, " if names else ""
        again = " ".join(f"--secret {name}" for name in sorted(lacking)) or "--secret or --secret-file"
        what = f" ({', '.join(sorted(lacking))})" if lacking else ""
        return SecretsMissing(
            f"the secrets of the run{what} were sealed for members that could work then, and this one could not",
            f"{where}or give them again: {again}".removeprefix("or "),
        )


def kept_blobs(run: Run, runs: RunQueries) -> list[Cid]:
    """The logs and artifacts of the jobs that a rerun keeps."""
    dones = runs.results(run)
    return [blob for done in dones for blob in blobs_of(done.op)]
