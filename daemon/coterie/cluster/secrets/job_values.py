"""Applies the shared secrets and environment rules on the machine that runs a job.

The submitter has already applied them, but it may run an older or a modified release, or be unable to decrypt the
secrets. The secrets may also have been rotated while the job waited, or before it was rerun.
"""

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Final

import trio

from coterie.cluster.diagnosis.approvers import name_approver
from coterie.cluster.runs.lineage import confirm_metadata
from coterie.cluster.secrets.repository_owners import mark_unconfirmed_owner
from coterie.cluster.secrets.shared_store import SharedStore
from coterie.node.interface import Node
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.effects import StartTask
from coterie_protocols.errors import NotARecipient
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import DeniedByPolicy
from coterie_protocols.privileges import explain_missing_privilege
from coterie_protocols.scheduling.authority.approval import split_approvers
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.workflow.authority.environments import accepts_approval
from coterie_protocols.workflow.authority.job_authority import confirm_provenance, derive_authority
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secrets.secret_jobs import find_reading_jobs
from coterie_protocols.workflow.secrets.secret_usage import ScopedValues, find_secret_usage
from coterie_protocols.workflow.secrets.shared_values import SharedRecord

RESEAL_WAIT_S_MAX: Final = 30.0
"""A member that has just joined, come online or changed its policy can claim a job before it can read its secrets."""


@dataclass(frozen=True, slots=True)
class JobValueResolver:
    """Resolves the shared values for the tasks that run on this machine."""

    shared: SharedStore
    node: Node

    async def resolve_when_readable(
        self, task: StartTask, submission: Submission, sealed: ScopedValues
    ) -> tuple[Submission, ScopedValues]:
        """Like `resolve`, but give the other members time to re-encrypt the secrets for this machine."""
        with self.node.changes.watch() as changes, trio.move_on_after(RESEAL_WAIT_S_MAX):
            while True:
                try:
                    return self.resolve(task, submission, sealed)
                except NotARecipient:
                    await changes.wait()
        return self.resolve(task, submission, sealed)

    def resolve(self, task: StartTask, submission: Submission, sealed: ScopedValues) -> tuple[Submission, ScopedValues]:
        """Return the submission with the restrictions of the shared rules, and the task's current secrets.

        The submission counts as fetched only if the clock confirms it, because the runner derives cache scopes from it.
        `sealed` are the secrets that the submitter sent. Raise NotARecipient if another machine must run the task.
        """
        records, run = self.shared.records.read_all().values(), self.node.runs.get(task.run)
        submission = replace(submission, git=confirm_metadata(submission.git, run, self.node))
        if run is None:
            return submission, sealed
        provenance = self._get_provenance(run)
        git = mark_unconfirmed_owner(self.node, confirm_provenance(submission.git, provenance))
        if git.unconfirmed_owner:
            submission = replace(submission, git=submission.git | RunMetadata(unconfirmed_owner="true"))
            sealed = {}
        is_rerun = run.origin is not None and run.origin.rerun is not None
        # An older poller gives Dependabot its own secrets, and an older member passes secrets to a shadow run's rerun.
        if provenance and (provenance.is_shadow or (provenance.is_fetched and not is_rerun)):
            sealed = derive_authority(submission.event, submission.payload, git).filter_secrets(sealed)
        if not (records or submission.shared_secrets or git.is_debug or self.shared.records.list_unreadable()):
            return submission, sealed
        used = find_secret_usage(submission.files.values())
        secrets = {
            environment: {
                name: value
                for name, value in entries.items()
                if name not in submission.shared_secrets.get(environment, ())
            }
            for environment, entries in sealed.items()
        }
        selection = self.shared.select(used, git, provenance)
        wanted = tuple(
            record
            for record in selection.secrets
            if record.name in submission.shared_secrets.get(record.environment, ())
            or not any(record.name in secrets.get(scope, ()) for scope in (record.environment, ""))
        )
        authority = derive_authority(
            submission.event,
            submission.payload,
            git,
            selection.rules,
            environments=used.environments,
            shared=replace(selection, secrets=wanted),
        )
        runs = self.node.runs
        approved = replace(task, approver=runs.get_approver(run, task.task))
        unapproved = {
            name: self._format_unapproved(name, approvers)
            for name, approvers in authority.approvers.items()
            if name not in task.approved or not accepts_approval(approvers, approved, submission)
        }
        authority = replace(authority, denied={**unapproved, **authority.denied})
        allowed = [record for record in wanted if authority.allows_secrets(record.environment)]
        if self.node.members.lacks_privilege(self.node.me, "secrets"):
            _require_unread(task, submission, allowed)
            allowed = []
        for record in allowed:
            secrets.setdefault(record.job_environment, {})[record.name] = self._decrypt(record, sealed)
        return replace(submission, environments={**submission.environments, **authority.denied}), secrets

    def _get_provenance(self, run: Run) -> Provenance | None:
        """Return the run's provenance. A submitter cannot lift the default protection by denying that it applies."""
        repositories = self.node.coterie.repositories
        provenance = repositories.get_provenance(run)
        repository = repositories.get(provenance.repository_id) if provenance else None
        return (
            replace(provenance, is_added=True)
            if provenance and repository and repository.mode == "added"
            else provenance
        )

    def _decrypt(self, record: SharedRecord, sealed: ScopedValues) -> str:
        """Return a secret's current value, or the submitter's copy if this machine cannot decrypt it."""
        value = self.shared.decrypt(record)
        if value is None:
            value = sealed.get(record.environment, {}).get(record.name)
        if value is None:
            raise NotARecipient(
                f"the shared secret {record.name} is not encrypted for this machine; a member with the `submit` role "
                "that can decrypt it must be online to re-encrypt it"
            )
        return value

    def _format_unapproved(self, environment: str, approvers: Collection[PeerId]) -> str:
        approvers, prevents_self_review = split_approvers(approvers)
        names = " or ".join(name_approver(entry, self.node.members.get_name) for entry in approvers)
        names += " (other than whoever started the run)" if prevents_self_review else ""
        problem = f"the environment {environment} requires approval from {names}, which this job does not have"
        return f"{problem}; to ask for it, rerun the job or start a new run"


def _require_unread(task: StartTask, submission: Submission, records: Collection[SharedRecord]) -> None:
    """Leave a job to other machines if it reads a secret, which may have been shared only after its submission."""
    readers = find_reading_jobs(submission, {record.name for record in records})
    job = task.callers[0].job if task.callers else task.job
    if job in readers or (readers and task.placement == "run"):
        raise DeniedByPolicy(f"it {explain_missing_privilege('secrets')}")
