"""A snapshot of what a migration depends on: the workflows, their states on both sides, and the branch rules."""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from coterie.cluster.repository_records import read_notes
from coterie.forge.api import GitHubApi
from coterie.forge.branch_rules import RequiredCheck, fetch_branch_rules
from coterie.forge.migration.assessment import Assessment, assess_workflows
from coterie.forge.migration.forge_actions import ForgeActions, WorkflowStates
from coterie.forge.repositories.commit_workflows import CommitWorkflows, RunStarter
from coterie.forge.repositories.pushes import Refs, read_refs
from coterie.forge.repositories.subscription import Subscription
from coterie.forge.repositories.workflow_modes import UNDO, Mode
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.repositories import Repository, build_topic

BINDING_PREFIX: Final = "binding/"
"""Starts the key of the undo note with the App of a moved workflow's required check, or 0 if it had none.

A workflow's note has its mode and its forge state.
"""


@dataclass(frozen=True, slots=True)
class MigrationState:
    """The snapshot of one repository. `rules` is None if the forge does not show them."""

    workflows: CommitWorkflows
    actions: ForgeActions
    refs: Refs
    assessments: dict[str, Assessment]
    forge_states: WorkflowStates
    rules: Sequence[RequiredCheck] | None

    @property
    def repository(self) -> Repository:
        return self.workflows.repository

    @property
    def undo_topic(self) -> str:
        return build_topic(self.repository.id, UNDO)

    def read_undo_notes(self) -> dict[str, str]:
        return read_notes(self.workflows.starter.peer, self.undo_topic)

    def get_mode(self, file: str) -> Mode:
        return self.workflows.subscription.get_mode(file)

    def list_interrupted(self) -> list[str]:
        """Return the workflows whose move or undo has not finished. They may run nowhere."""
        touched = (key for key in self.read_undo_notes() if not key.startswith(BINDING_PREFIX))
        return [file for file in touched if self.get_mode(file) != "moved"]

    def find_owners(self, check: RequiredCheck) -> list[str]:
        return [file for file, item in self.assessments.items() if item.owns(check, self.repository.host_type)]

    def find_providers(self, check: RequiredCheck) -> list[str]:
        return [file for file, item in self.assessments.items() if item.provides(check, self.repository.host_type)]


def require_api(subscription: Subscription) -> GitHubApi:
    """Raise UserError if a repository is not on a forge."""
    if subscription.api is None:
        message = f"{subscription.repository.name} is not on a forge, so nothing else runs it"
        raise UserError(message, "give its URL on the forge, or use `coterie repository add`")
    return subscription.api


async def fetch_state(starter: RunStarter, subscription: Subscription) -> MigrationState:
    """Read a repository and its forge. Raise UserError on failure."""
    repository, api = subscription.repository, require_api(subscription)
    git = await subscription.fetch(())
    refs, workflows = await read_refs(git), CommitWorkflows(starter, subscription, git)
    head, actions = refs.get(subscription.default_ref), ForgeActions(api, repository.full_name)
    assessments = await assess_workflows(workflows, head) if head else {}
    rules = await fetch_branch_rules(api, repository.full_name)
    return MigrationState(workflows, actions, refs, assessments, await actions.fetch_states(), rules)


def build_binding_key(check: RequiredCheck) -> str:
    return BINDING_PREFIX + hashlib.sha256(repr((check.name, check.branch, check.ruleset)).encode()).hexdigest()[:16]
