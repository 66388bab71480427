"""Builds the op that resubmits a finished run.

The rerun of a member that may only submit is reported to the forge only if it changes nothing and repeats no job with
an environment. It then restores the original's caches, saves none, and has a read-only token. Once the first attempt of
a submitted run is pruned, its reruns have their own caches and no longer count as a poller's.
"""

from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace

from coterie.actions.runner.jobs.contexts import build_needs_context
from coterie.cluster.requests import RerunRequest
from coterie.cluster.runs.debug_reruns import replan_for_debugging, restrict_to_requester
from coterie.cluster.runs.large_inputs import attach_large_inputs
from coterie.cluster.runs.lineage import has_foreign_files, has_same_files
from coterie.cluster.runs.rerun_approvals import renew_approvers
from coterie.cluster.runs.rerun_refusals import find_rerun_refusal
from coterie.cluster.runs.submission import Submitter, attach_facts, require_debuggable
from coterie.cluster.secrets.given_values import has_secret_for_workers
from coterie.cluster.secrets.recipients import list_run_readers
from coterie.cluster.secrets.value_store import ValueStores
from coterie.cluster.view_builders import find_task_specs
from coterie.cluster.views import RUN_CHARS_SHOWN
from coterie.node.ports.blobs import Blobs
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie_protocols.clock.ops import Rerun, Submit, get_referenced_blobs
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, NotAllowed, NotARecipient, NotFound, TryLater, UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.names import ITEMS_SUFFIX, STATE_LABEL, name_pilots
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.authority.trust import describe_origin
from coterie_protocols.scheduling.lists.jobs import is_dispatcher
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_numbers import get_first_run
from coterie_protocols.workflow.authority.job_authority import get_planned_authority
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted, encode_submission
from coterie_protocols.workflow.model import PlannedJob, Submission
from coterie_protocols.workflow.planning.deferred_jobs import expand_job
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secrets.sealed_secrets import (
    ScopedValues,
    open_sealed_untrusted,
    parse_names_untrusted,
    parse_recipients_untrusted,
)
from coterie_protocols.workflow.secrets.secret_usage import ALL, SecretUsage, find_secret_usage, list_unset_secrets
from coterie_protocols.workflow.secrets.secret_validation import validate_name

MEMBERS_NAMED_MAX = 5


class RunNotFinished(UserError):
    """A run cannot be rerun until it has finished."""

    code = "still-runs"


class NothingToRerun(UserError):
    """The request selects no job to rerun."""

    code = "nothing-to-repeat"


class SecretsMissing(UserError):
    """The secrets of the run were sealed for other members."""

    code = "secrets-missing"


@dataclass(frozen=True, slots=True)
class RerunPlanner:
    """Plans reruns on behalf of the local peer, whose signing key is `key`."""

    key: SigningKey
    replica: ReplicaQueries
    blobs: Blobs
    blob_fetcher: BlobFetcher
    values: ValueStores
    submitter: Submitter

    async def build_op(self, run: Run, request: RerunRequest) -> Submit:
        """Build the op that reruns `run` with the same plan, source, secrets and variables. May raise UserError.

        The results of a debug run are never reused. The run that it repeated is rerun instead, or else all of its jobs.
        """
        assert run.submission is not None, "lookups return only submitted runs"
        if not self.replica.runs.has_ended(run):
            raise RunNotFinished(
                f"run {run.id} is still running",
                f"wait for it with `coterie watch {run.id}`, or cancel it with `coterie cancel {run.id}`",
            )
        op, author = run.submission.op, run.submission.header.author
        if op.is_debug:
            repeated = self.replica.runs.get(op.rerun.run) if op.rerun else None
            if repeated is not None and repeated.submission is not None:
                return await self.build_op(repeated, request)
            request = replace(request, failed=False, job=None, jobs=())
        template, is_foreign = self._find_template(run), has_foreign_files(run, self.replica)
        if template is not run and self._restores_fetch(template, request):
            return await self.build_op(template, request)  # a rerun keeps the expansions of the run that it names
        assert template.submission is not None, "lookups return only submitted runs"
        op = template.submission.op
        if request.pause_s:
            require_debuggable(op.guarantee)
        submission = await self.fetch_plan(run)
        if refusal := find_rerun_refusal(run, self.replica, self.blobs):
            raise refusal
        if request.secrets and (submission.git.is_shadow or not self._is_own_submission(run)):
            self._require_trusted_code(run, submission, request)
        attempt, (job, *others) = self.replica.runs.get_next_attempt(run), self._resolve_jobs(run, submission, request)
        rerun = Rerun(run.id, attempt, request.failed, job, get_first_run(template), tuple(others))
        self._require_jobs(run, rerun)
        original, submission = submission, replace(submission, git=submission.git.with_pause(request.pause_s))
        if not self._keeps_fetch(run, request):
            submission = replace(submission, git=submission.git.without_fetch())
        if request.secrets and not get_planned_authority(original).is_trusted:
            submission = replace(submission, git=submission.git | RunMetadata(withholds_caches="true"))
        if request.pause_s:
            submission = restrict_to_requester(submission, op, request, self.submitter, is_foreign=is_foreign)
            op = replan_for_debugging(op, submission)
        else:
            shared = self.submitter.select_shared_rules(submission)
            repeated_tasks = self.replica.runs.select_tasks_to_rerun(run, rerun)
            op, submission = renew_approvers(op, submission, shared, run, repeated_tasks)
        if not request.pause_s or self._is_own_submission(run):
            secrets = self._reseal_secrets(original, author, request, is_foreign)
            submission = replace(submission, secrets=secrets, shared_secrets=_list_shared_secrets(original, request))
        # Other peers already have an unchanged plan, so the rerun does not need this machine to stay online.
        plan = op.plan if submission == original else self.blobs.put(encode_submission(submission))
        rerun_op = replace(
            op,
            plan=plan,
            tasks=self.replica.runs.build_rerun_specs(op.tasks, run, rerun),
            trigger_key=None,
            person=None,
            preferred=(),
            rerun=rerun,
        )
        rerun_op = self.submitter.reserve_packed_tree(rerun_op)
        rerun_op = self.submitter.protect_rerun(rerun_op, submission)
        rerun_op = attach_facts(rerun_op, submission, has_secret_action_url=has_secret_for_workers(self.replica))
        return attach_large_inputs(rerun_op, submission, self.blobs, self.replica)

    def _find_template(self, run: Run) -> Run:
        """Return the run whose op to copy. Another submitter's rerun may have other tasks, or omit the requester."""
        original = self.replica.runs.get_original(run)
        is_copy = not self.replica.coterie.repositories.is_fetched(run) and has_same_files(run, original)
        return original if is_copy and not (original.submission and original.submission.op.is_debug) else run

    def _require_trusted_code(self, run: Run, submission: Submission, request: RerunRequest) -> None:
        """Raise NotAllowed if a rerun would pass secrets to a shadow run, or to untrusted code without consent."""
        if submission.git.is_shadow:
            raise NotAllowed(
                f"run {run.id} is a shadow run, which gets no secrets",
                "omit them, or move the workflow: coterie repository migrate --move",
            )
        origin = get_planned_authority(submission).origin
        if not origin or (request.allow_untrusted and self.replica.local.may("admin")):
            return
        hint = "omit the secrets; an admin who has reviewed the code can add --allow-untrusted"
        if origin == "dependabot":
            hint += ", or release a secret to all such runs with `coterie secret set NAME --dependabot`"
        raise NotAllowed(
            f"run {run.id} executes code from {describe_origin(origin)}, which could read the secrets", hint
        )

    def _keeps_fetch(self, run: Run, request: RerunRequest) -> bool:
        """Return whether the rerun's plan may still say that a poller fetched the commit.

        A poller's rerun confirms that claim, so it must not adopt another member's plan, secrets or results. Any other
        member's rerun is never confirmed, and leaves the plan as it is unless it has new secrets.
        """
        repositories = self.replica.coterie.repositories
        return repositories.is_fetched(run) if repositories.is_poller(self.key.peer_id) else not request.secrets

    def _restores_fetch(self, original: Run, request: RerunRequest) -> bool:
        """Return whether the rerun of another member's copy of `original` can have the original's authority."""
        repositories = self.replica.coterie.repositories
        is_complete = not (request.failed or request.job or request.jobs)
        is_fetched = repositories.is_poller(self.key.peer_id) and repositories.is_fetched(original)
        return is_fetched and is_complete and not request.pause_s

    def _is_own_submission(self, run: Run) -> bool:
        """Return whether this machine's user submitted the run by hand, and so has obtained its secrets already."""
        origins = (run.origin, self.replica.runs.get_original(run).origin)
        is_own = all(origin and origin.submitter == self.key.peer_id and not origin.trigger_key for origin in origins)
        return is_own and origins[1] is not None and origins[1].rerun is None

    async def fetch_plan(self, run: Run) -> Submission:
        """Fetch the plan and source tree, so that other peers can get them from this machine, and return the plan."""
        assert run.submission is not None, "lookups return only submitted runs"
        op, author = run.submission.op, run.submission.header.author
        try:
            await self.blob_fetcher.require(get_referenced_blobs(op), (author,))
            return decode_submission_untrusted(self.blobs.read_bytes(op.plan))
        except TryLater as error:
            message = f"cannot fetch the run's plan or source tree: {error.message}"
            raise TryLater(message, "check `coterie peer list`, or submit the workflow again") from None
        except BadMessage as error:
            raise UserError(f"cannot read the run's plan: {error}", "submit the workflow again") from None

    def _require_jobs(self, run: Run, rerun: Rerun) -> None:
        """Raise NothingToRerun if the rerun would not run any job."""
        assert run.submission is not None
        if not (rerun.failed or rerun.job):
            return
        continues_state = rerun.failed and any(STATE_LABEL in spec.labels for spec in run.specs.values())
        if run.submission.op.placement == "run" and not continues_state:
            message = "the run's jobs ran together on one machine (--placement run), so they can only be rerun together"
            raise NothingToRerun(message, f"coterie rerun {run.id}")
        views = [self.replica.runs.get_task(run, task) for task in self.replica.runs.select_tasks_to_rerun(run, rerun)]
        if not views:
            raise NothingToRerun(f"run {run.id} has no failed jobs", f"to rerun all jobs: coterie rerun {run.id}")
        selected = [view for view in views if not rerun.jobs.isdisjoint((view.spec.id, view.spec.job))]
        if selected and all(view.status == "skipped" and view.done is None for view in selected):
            raise NothingToRerun(
                f"{', '.join(sorted(rerun.jobs))} would be skipped again: {selected[0].reason}",
                "rerun the job that it depends on, which also reruns this job",
            )

    def _resolve_jobs(self, run: Run, submission: Submission, request: RerunRequest) -> list[str]:
        """Return the distinct jobs that the request names, or `[""]` if it names none. May raise UserError."""
        named = {self._resolve_job(run, submission, job) for job in (request.job, *request.jobs) if job}
        # A dispatcher runs no items without its pilots.
        pilots = {name_pilots(job) for job in named if job in run.specs and is_dispatcher(run.specs[job])}
        return sorted(named | pilots) or [""]

    def _resolve_job(self, run: Run, submission: Submission, job: str) -> str:
        """Resolve the user's job name to a job key, or to the ID of one matrix job. May raise NotFound."""
        if job + ITEMS_SUFFIX in run.specs:  # the job with a map's ID would only gather the same results again
            return job + ITEMS_SUFFIX
        is_exact = job in run.specs or any(spec.job == job for spec in run.specs.values())
        name_matches = (
            [] if is_exact else [run.specs[id] for name, id in self._iter_job_names(run, submission) if name == job]
        )
        specs = name_matches or find_task_specs(run, job)
        if len(specs) == 1:
            return specs[0].id
        keys = {spec.job for spec in specs}
        if len(keys) == 1 and (name_matches or job in keys):
            return keys.pop()
        job_ids = ", ".join(spec.id for spec in specs or run.specs.values())
        raise NotFound(
            f"{'several jobs match' if specs else 'no job matches'} {job!r} in run {run.id}", f"jobs: {job_ids}"
        )

    def _iter_job_names(self, run: Run, submission: Submission) -> Iterator[tuple[str, str]]:
        """Yield the display name and ID of each job."""
        for job in submission.plan.jobs:
            matrix_jobs = [spec for spec in run.specs.values() if spec.job == job.job]
            planned: tuple[PlannedJob, ...] = (job,)
            if job.deferred and matrix_jobs:
                with suppress(UserError):
                    needs = self.replica.runs.get_need_results(run, matrix_jobs[0])
                    planned = expand_job(submission, job.job, build_needs_context(needs))
            yield from ((planned_job.name, planned_job.id) for planned_job in planned if planned_job.id in run.specs)

    # -- secrets --------------------------------------------------------------------------------------------------

    def _reseal_secrets(self, submission: Submission, author: PeerId, request: RerunRequest, is_foreign: bool) -> str:
        """Apply the request's overrides to the run's secrets, and seal the result for the current workers.

        The workers are the members with the `work` role.
        """
        used = find_secret_usage(submission.files.values())
        workers = self.replica.members.find_with_role("work")
        authority = get_planned_authority(submission)
        if authority.is_fetched and not authority.is_trusted:  # an older release may have sealed secrets for it
            return self.values.seal_secrets(used, request.secrets, self.key.peer_id, workers, {})
        if not request.secrets and (
            not submission.secrets or self._is_seal_current(submission.secrets, author, workers)
        ):
            return submission.secrets
        original = self._recover_secrets(submission, author, used, request, is_foreign)
        readers = list_run_readers(self.replica, used.select_secrets(original))
        return self.values.seal_secrets(used, request.secrets, self.key.peer_id, readers, original)

    def _is_seal_current(self, sealed: str, author: PeerId, workers: Collection[PeerId]) -> bool:
        """Return whether this machine sealed the secrets, and all current workers are recipients."""
        try:
            return author == self.key.peer_id and parse_recipients_untrusted(sealed).issuperset(workers)
        except BadMessage:
            return False

    def _recover_secrets(
        self, submission: Submission, author: PeerId, used: SecretUsage, request: RerunRequest, is_foreign: bool
    ) -> ScopedValues:
        if not submission.secrets:
            return {}
        try:
            with suppress(NotARecipient):
                return open_sealed_untrusted(submission.secrets, author, self.key)
            sealed_names = parse_names_untrusted(submission.secrets)
        except BadMessage as error:
            raise UserError(f"cannot read the run's secrets: {error}", "submit the workflow again") from None
        is_own = author == self.key.peer_id and not is_foreign
        stored = get_planned_authority(submission).filter_secrets(self.values.secrets.get_values() if is_own else {})
        # The plan does not record its repository, so a name that any repository overrides is ambiguous.
        repository_scoped = self.values.secrets.get_repository_scoped_names() if is_own else frozenset[str]()
        restricted = self.values.environments.get_names()  # The plan does not record the allowed environments either.
        stored = {
            scope: {name: values[name] for name in values if name not in repository_scoped}
            for scope, values in stored.items()
            if scope not in restricted
        }
        passed = {name.upper() for name in request.secrets}
        if sealed_names is None:
            referenced = used.secrets | (repository_scoped if ALL in used.secrets else set())
            self._require_referenced(submission, referenced, passed.union(*stored.values()))
            return stored
        missing = {
            name
            for scope, names in sealed_names.items()
            for name in names
            # The machine that runs a job supplies the shared secrets.
            if name not in (*passed, *stored.get(scope, ()), *submission.shared_secrets.get(scope, ()))
        }
        if missing:
            raise self._build_missing_error(submission, missing)
        return {
            scope: {name: values[name] for name in values if name in sealed_names.get(scope, ())}
            for scope, values in stored.items()
        }

    def _require_referenced(self, submission: Submission, referenced: set[str], available: set[str]) -> None:
        """Raise SecretsMissing if a run may lack a secret. Releases before 0.4.0 list no sealed names."""
        shared = set[str]().union(*submission.shared_secrets.values())
        missing = list_unset_secrets(referenced, available | shared, submission.git.host_type)
        # The run never had the other shared secrets, but something was sealed, which may have had the same name.
        others = missing - self.submitter.list_shared_secrets(submission.git.provenance)
        missing = others if others or available else missing
        if missing or not (available or (shared and ALL not in referenced)):
            raise self._build_missing_error(submission, missing)

    def _build_missing_error(self, submission: Submission, missing: set[str]) -> SecretsMissing:
        holders = parse_recipients_untrusted(submission.secrets)
        names = [self.replica.members.get_name(peer) or peer for peer in self.replica.members if peer in holders]
        rerun_hint = f"rerun it on {' or '.join(names[:MEMBERS_NAMED_MAX])}, " if names else ""
        options = " ".join(f"--secret {name}" for name in sorted(missing)) or "--secret or --secret-file"
        missing_names = f" ({', '.join(sorted(missing))})" if missing else ""
        return SecretsMissing(
            f"cannot decrypt the run's secrets{missing_names}: they were sealed only for machines that could run jobs",
            f"{rerun_hint}or provide them again: {options}".removeprefix("or "),
        )


def _list_shared_secrets(submission: Submission, request: RerunRequest) -> dict[str, tuple[str, ...]]:
    """Return the `shared_secrets` of a plan without those that the request overrides."""
    passed = set(map(validate_name, request.secrets))
    return {
        environment: kept
        for environment, names in submission.shared_secrets.items()
        if (kept := tuple(name for name in names if name not in passed))
    }


def list_rollback_warnings(run: Run, op: Submit, runs: RunQueries) -> list[str]:
    """Warn if `op`, a rerun of `run`, may undo the deployment of a newer run or repeat that of its counterpart."""
    tasks = sorted(runs.select_tasks_to_rerun(run, op.rerun) if op.rerun else run.specs)
    newer, counterpart = runs.find_overtaking_run(run, tasks), runs.find_counterpart(run)
    if counterpart and newer in (None, counterpart.id):
        other = counterpart.id[:RUN_CHARS_SHOWN]
        return [f"this reruns a duplicate of run {other} and may repeat its jobs, including deployments"]
    if newer is None:
        return []
    return [f"run {newer[:RUN_CHARS_SHOWN]} is newer and has already started deploying; this rerun may roll it back"]


def list_reused_blobs(run: Run, runs: RunQueries) -> list[Cid]:
    """Return the logs and artifacts of the jobs whose results a rerun reuses."""
    results = runs.get_results(run)
    return [blob for done in results for blob in get_referenced_blobs(done.op)]
