"""Applies the shared secrets and environment rules on the machine that runs a job.

The submitter has already applied them, but it may run an older or a modified release, or be unable to decrypt the
secrets. The secrets may also have been rotated while the job waited, or before it was rerun.
"""

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Final

import trio

from coterie.cluster.secrets.shared_store import SharedStore
from coterie.peer.peer import Peer
from coterie_protocols.effects import StartTask
from coterie_protocols.identity import PeerId
from coterie_protocols.workflow.debug_runs import find_debug_denials
from coterie_protocols.workflow.environments import evaluate_access
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.sealed_secrets import NotARecipient
from coterie_protocols.workflow.secret_usage import ScopedValues, find_secret_usage
from coterie_protocols.workflow.shared_values import SharedRecord, select_records

RESEAL_WAIT_S_MAX: Final = 30.0
"""A member that has just joined, come online or changed its policy can claim a job before it can read its secrets."""


@dataclass(frozen=True, slots=True)
class JobValueResolver:
    """Resolves the shared values for the tasks that run on this machine."""

    shared: SharedStore
    peer: Peer

    async def resolve_when_readable(
        self, task: StartTask, submission: Submission, sealed: ScopedValues
    ) -> tuple[Submission, ScopedValues]:
        """Like `resolve`, but give the other members time to re-encrypt the secrets for this machine."""
        with self.peer.changes.watch() as changes, trio.move_on_after(RESEAL_WAIT_S_MAX):
            while True:
                try:
                    return self.resolve(task, submission, sealed)
                except NotARecipient:
                    await changes.wait()
        return self.resolve(task, submission, sealed)

    def resolve(self, task: StartTask, submission: Submission, sealed: ScopedValues) -> tuple[Submission, ScopedValues]:
        """Return the submission with the restrictions of the shared rules, and the task's current secrets.

        `sealed` are the secrets that the submitter sent. Raise NotARecipient if another machine must run the task.
        """
        records, run = self.shared.records.read_all().values(), self.peer.replica.runs.get(task.run)
        if run is None or not (records or submission.shared_secrets or submission.git.is_debug):
            return submission, sealed
        provenance = self.peer.replica.coterie.repositories.get_provenance(run)
        used = find_secret_usage(submission.files.values())
        selection = select_records(records, used, provenance)
        debug_denials = find_debug_denials(selection.rules, used, submission.git.with_provenance(provenance))
        denied = {**selection.denied, **debug_denials}
        access = evaluate_access(selection.rules, submission.event, submission.payload, submission.git, denied)
        approval = self.peer.replica.runs.get_approval(run, task.task)
        approver = approval[1].header.author if approval else None
        unapproved = {
            name: self._format_unapproved(name, approvers)
            for name, approvers in access.approvers.items()
            if name not in task.approved or approver not in approvers
        }
        access = replace(access, denied={**unapproved, **access.denied})
        secrets = {
            environment: {
                name: value
                for name, value in entries.items()
                if name not in submission.shared_secrets.get(environment, ())
            }
            for environment, entries in sealed.items()
        }
        own_general_names = frozenset(secrets.get("", ()))
        for record in selection.secrets:
            entries = secrets.setdefault(record.environment, {})
            is_listed = record.name in submission.shared_secrets.get(record.environment, ())
            is_overridden = not is_listed and (record.name in entries or record.name in own_general_names)
            if access.allows_secrets(record.environment) and not is_overridden:
                entries[record.name] = self._decrypt(record, sealed)
        return replace(submission, environments={**submission.environments, **access.denied}), secrets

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
        names = " or ".join(map(self.peer.replica.members.get_name, approvers))
        return f"the environment {environment} requires approval from {names}, which this job does not have"
