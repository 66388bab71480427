"""A snapshot of what a migration depends on: the workflows, their states on both sides, and the branch rules."""

import hashlib
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from math import inf
from typing import Final

from coterie.cluster.repository_records import read_notes
from coterie.cluster.workflow_modes import UNDO, Mode, list_interrupted, list_touched
from coterie.features.migration.assessment import Assessment, assess_workflows, describe_link
from coterie.forge.branch_rules import OtherRule, RequiredCheck, fetch_branch_rules, identify_sources, is_required
from coterie.forge.client.api import GitHubApi
from coterie.forge.credentials.app_key import AppKey
from coterie.forge.events.pushes import Refs, read_refs
from coterie.forge.repositories.commit_workflows import CommitWorkflows, RunStarter
from coterie.forge.repositories.forge_actions import ForgeActions, ForgeState, WorkflowStates
from coterie.forge.repositories.subscription import Subscription
from coterie_protocols.dialects import Dialect, get_moved_dialect
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.repositories import Repository, build_topic

# The key of a workflow's undo note is its file name, and the note has its former mode and forge state. The other keys
# contain a slash.
BINDING_PREFIX: Final = "binding/"
"""Starts the key of the note with the App of a moved workflow's required check, or 0 if it had none."""
WRITE_DEFAULT_KEY: Final = "option/default-permissions"
"""The key of a note that exists if a move has given jobs without `permissions` write access."""
SEEN_PREFIX: Final = "seen/"
"""Followed by a file name, the key of a note that exists if a move has considered that workflow."""
MACHINE_KEY: Final = "last/machine"
"""The key of the note that names the machine of the last move or undo."""
OWN_PREFIX: Final = "coterie: "
"""Starts the names of the checks of a workflow that has not moved."""


@dataclass(frozen=True, slots=True)
class MigrationState:
    """The snapshot of one repository. `rules` is None if the forge does not show them."""

    workflows: CommitWorkflows
    actions: ForgeActions
    refs: Refs
    assessments: dict[str, Assessment]
    forge_states: WorkflowStates
    rules: Sequence[RequiredCheck] | None
    other_rules: Collection[OtherRule] = ()

    @property
    def dialect(self) -> Dialect:
        """The dialect of the recorded forge, which names the checks, even if this machine detects another one."""
        return get_moved_dialect(self.repository.host_type)

    @property
    def repository(self) -> Repository:
        return self.workflows.repository

    @property
    def undo_topic(self) -> str:
        return build_topic(self.repository.id, UNDO)

    def read_undo_notes(self) -> dict[str, str]:
        return read_notes(self.workflows.starter.node, self.undo_topic)

    def get_mode(self, file: str) -> Mode:
        return self.workflows.subscription.get_mode(file)

    def list_touched(self) -> list[str]:
        return list_touched(self.workflows.starter.node, self.repository.id)

    def list_interrupted(self) -> list[str]:
        return list_interrupted(self.workflows.starter.node, self.repository.id)

    def list_disabled(self) -> list[str]:
        """Return the workflows that are disabled on the forge, but not by a move. That may be on purpose."""
        touched, get_state = self.list_touched(), self.forge_states.get_effective
        return [file for file in self.assessments if get_state(file) == "disabled" and file not in touched]

    def list_new(self) -> list[str]:
        """Return the workflows that have appeared since the last move, and that run only on the forge."""
        if not (touched := self.list_touched()):
            return []
        seen = [key.removeprefix(SEEN_PREFIX) for key in self.read_undo_notes() if key.startswith(SEEN_PREFIX)]
        known = {*seen, *touched, *self.list_disabled()}
        new = [file for file in self.assessments if file not in known and self.get_mode(file) == "off"]
        if seen:
            return new
        # A move by 0.4.0 has recorded nothing as seen, so leave out the workflows that it had to leave.
        return [file for file in new if not any(self.assessments[name].obstacles for name in self.find_linked([file]))]

    def find_linked(self, files: Sequence[str]) -> list[str]:
        """Return `files`, and the workflows that must run on the same side. A disabled one is never added."""
        linked, disabled = list(files), self.list_disabled()
        for file in linked:  # it grows
            others = (item for item in self.assessments.values() if item.file not in (*linked, *disabled))
            linked += [item.file for item in others if describe_link(self.assessments[file], item)]
        return linked

    def find_required_own_name(self, file: str) -> str:
        """Return a required check that only this workflow's runs under Coterie's own names provide, if any."""
        names = [f"{OWN_PREFIX}{file} / {key}" for key in self.assessments[file].job_keys]
        for check in self.rules or () if self.get_mode(file) == "run" else ():
            is_literal = check.name.partition(" / ")[0] == OWN_PREFIX + file
            if is_literal or (check.name.startswith(OWN_PREFIX.rstrip(": ")) and any(map(check.matches, names))):
                return check.name
        return ""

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


async def fetch_state(
    starter: RunStarter, subscription: Subscription, app: AppKey | None = None, branches_max: float = inf
) -> MigrationState:
    """Read a repository and its forge. `app` is the coterie's own. Raise UserError on failure."""
    repository, api = subscription.repository, require_api(subscription)
    git = await subscription.fetch(())
    refs, workflows = await read_refs(git), CommitWorkflows(starter, subscription, git)
    head, actions = refs.get(subscription.default_ref), ForgeActions(api, repository.full_name)
    assessments = await assess_workflows(workflows, head) if head else {}
    other_rules: set[OtherRule] = set()
    if rules := await fetch_branch_rules(api, repository.full_name, branches_max, other_rules.add):
        rules = await identify_sources(api, rules, app.id if app and app.serves(api.host) else "")
        for item in assessments.values():
            item.required_names = {name for name in item.list_check_names(api.host.kind) if is_required(name, rules)}
    states = await actions.fetch_states()
    if states.default == "active":  # a moved workflow that the forge does not list runs only here
        moved: dict[str, ForgeState] = {
            file: "disabled" for file in assessments if subscription.get_mode(file) == "moved"
        }
        states = replace(states, listed={**moved, **states.listed})
    return MigrationState(workflows, actions, refs, assessments, states, rules, other_rules)


def build_binding_key(check: RequiredCheck) -> str:
    rule = check.name, check.ruleset or check.branches[0]
    return BINDING_PREFIX + hashlib.sha256(repr(rule).encode()).hexdigest()[:16]
