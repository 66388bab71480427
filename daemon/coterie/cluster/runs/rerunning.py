"""Builds the op that resubmits a finished run."""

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
    """A run cannot be rerun until it has finished."""

    code = "still-runs"


class NothingToRepeat(UserError):
    """The request selects no job to rerun."""

    code = "nothing-to-repeat"


class SecretsMissing(UserError):
    """The secrets of the run were sealed for other members."""

    code = "secrets-missing"


@dataclass(frozen=True, slots=True)
class Repeater:
    """Plans reruns on behalf of the local peer, whose signing key is `key`."""

    key: SigningKey
    replica: Replica
    blobs: Blobs
    copies: Copies
    values: KeptValues

    async def submission(self, run: Run, request: RerunRequest) -> Submit:
        """Build the op that reruns `run` with the same plan, source, secrets and variables. May raise UserError."""
        assert run.submission is not None, "lookups return only submitted runs"
        if not self.replica.runs.has_ended(run):
            raise RunNotEnded(
                f"run {run.id} is still running",
                f"wait for it with `coterie workflow watch {run.id}`, or cancel it with `coterie workflow cancel "
                f"{run.id}`",
            )
        op, author = run.submission.op, run.submission.header.author
        submission = await self._plan_of(op, author)
        attempt, job = self.replica.runs.next_attempt(run), self._chosen(run, submission, request.job)
        rerun = Rerun(run.id, attempt, request.failed, job)
        self._check(run, rerun)
        secrets = self._sealed_anew(submission, author, request)
        plan = op.plan  # Other peers already have this blob, so the rerun does not need this machine to stay online.
        if secrets != submission.secrets:
            plan = self.blobs.put(submission_to_bytes(replace(submission, secrets=secrets)))
        rerun_op = replace(
            op,
            plan=plan,
            tasks=self.replica.runs.rerun_specs(op.tasks, run, rerun),
            occasion=None,
            rerun=rerun,
        )
        return with_facts(rerun_op, submission)

    async def _plan_of(self, op: Submit, author: PeerId) -> Submission:
        """Fetch the plan and source tree, so that other peers can get them from this machine, and return the plan."""
        try:
            await self.copies.need(blobs_of(op), (author,))
            return decode_submission_untrusted(self.blobs.content(op.plan))
        except TryLater as error:
            message = f"cannot fetch the run's plan or source tree: {error.message}"
            raise TryLater(message, "check `coterie peer list`, or submit the workflow again") from None
        except BadMessage as error:
            raise UserError(f"cannot read the run's plan: {error}", "submit the workflow again") from None

    def _check(self, run: Run, rerun: Rerun) -> None:
        """Raise NothingToRerun if the rerun would not run any job."""
        assert run.submission is not None
        if not (rerun.failed or rerun.job):
            return
        if run.submission.op.placement == "run":
            message = "the run's jobs ran together on one machine (--placement run), so they can only be rerun together"
            raise NothingToRepeat(message, f"coterie workflow rerun {run.id}")
        views = [self.replica.runs.task(run, task) for task in self.replica.runs.tasks_to_rerun(run, rerun)]
        if not views:
            raise NothingToRepeat(
                f"run {run.id} has no failed jobs", f"to rerun all jobs: coterie workflow rerun {run.id}"
            )
        selected = [view for view in views if rerun.job in (view.spec.id, view.spec.job)]
        if selected and all(view.status == "skipped" and view.done is None for view in selected):
            raise NothingToRepeat(
                f"{rerun.job} would be skipped again: {selected[0].reason}",
                "rerun the job that it depends on, which also reruns this job",
            )

    def _chosen(self, run: Run, submission: Submission, job: str | None) -> str:
        """Resolve the user's job name to a job key, or to the ID of one matrix job. May raise NotFound."""
        if job is None:
            return ""
        is_exact = job in run.specs or any(spec.job == job for spec in run.specs.values())
        name_matches = [] if is_exact else [run.specs[id] for name, id in self._names(run, submission) if name == job]
        specs = name_matches or spec_of(run, job)
        if len(specs) == 1:
            return specs[0].id
        keys = {spec.job for spec in specs}
        if len(keys) == 1 and (name_matches or job in keys):
            return keys.pop()
        job_ids = ", ".join(spec.id for spec in specs or run.specs.values())
        raise NotFound(
            f"{'several jobs match' if specs else 'no job matches'} {job!r} in run {run.id}", f"jobs: {job_ids}"
        )

    def _names(self, run: Run, submission: Submission) -> Iterator[tuple[str, str]]:
        """Yield the display name and ID of each job."""
        for job in submission.plan.jobs:
            matrix_jobs = [spec for spec in run.specs.values() if spec.job == job.job]
            planned: tuple[PlannedJob, ...] = (job,)
            if job.deferred and matrix_jobs:
                with suppress(UserError):
                    needs = self.replica.runs.need_results(run, matrix_jobs[0])
                    planned = expand_job(submission, job.job, needs_context(needs))
            yield from ((planned_job.name, planned_job.id) for planned_job in planned if planned_job.id in run.specs)

    # -- secrets --------------------------------------------------------------------------------------------------

    def _sealed_anew(self, submission: Submission, author: PeerId, request: RerunRequest) -> str:
        """Return the run's secrets, with the request's overrides, sealed for the current members with the `work`
        role.
        """
        used = values_used(submission.files.values())
        workers = self.replica.members.with_role("work")
        if not request.secrets and (not submission.secrets or self._may_stay(submission.secrets, author, workers)):
            return submission.secrets
        original = self._secrets_of(submission, author, used, request)
        return self.values.sealed_secrets(used, request.secrets, self.key.peer_id, workers, original)

    def _may_stay(self, sealed: str, author: PeerId, workers: Collection[PeerId]) -> bool:
        """Return whether this machine sealed the secrets, and all current workers are recipients."""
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
            raise UserError(f"cannot read the run's secrets: {error}", "submit the workflow again") from None
        except NotSealedForUs:
            stored = self.values.secrets.scoped() if author == self.key.peer_id else {}
        # The plan does not record its repository, so a name that any repository overrides is ambiguous.
        repository_scoped = self.values.secrets.bound_names() if author == self.key.peer_id else frozenset[str]()
        protected = self.values.environments.names()  # Nor does it record the allowed environments.
        stored = {
            scope: {name: values[name] for name in values if name not in repository_scoped}
            for scope, values in stored.items()
            if scope not in protected
        }
        available = {name.upper() for name in request.secrets}.union(*stored.values())
        missing = (used.secrets | (repository_scoped if ALL in used.secrets else set())) - available - {ALL, TOKEN_NAME}
        if missing or not available:
            raise self._missing(submission, missing)
        return stored

    def _missing(self, submission: Submission, missing: set[str]) -> SecretsMissing:
        holders = recipients_untrusted(submission.secrets)
        names = [self.replica.members.name_of(peer) or peer for peer in self.replica.members if peer in holders]
        rerun_hint = f"rerun it on {' or '.join(names[:MEMBERS_NAMED_MAX])}, " if names else ""
        options = " ".join(f"--secret {name}" for name in sorted(missing)) or "--secret or --secret-file"
        missing_names = f" ({', '.join(sorted(missing))})" if missing else ""
        return SecretsMissing(
            f"cannot decrypt the run's secrets{missing_names}: they were sealed before this machine could run jobs",
            f"{rerun_hint}or provide them again: {options}".removeprefix("or "),
        )


def kept_blobs(run: Run, runs: RunQueries) -> list[Cid]:
    """Return the logs and artifacts of the jobs whose results a rerun reuses."""
    results = runs.results(run)
    return [blob for done in results for blob in blobs_of(done.op)]
