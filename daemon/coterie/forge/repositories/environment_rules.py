"""Imports the reviewers and branch rules of a repository's environments, for `repository add` and for migrations."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any
from urllib.parse import quote

from coterie.cluster.repository_records import read_notes, update_notes
from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.secrets.views import EnvironmentView
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, is_denied
from coterie.forge.hosts import Host
from coterie.forge.permissions import parse_person
from coterie_protocols.clock.people import format_team_approver, name_forge_approver
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.authority.environment_holds import (
    HELD,
    HOLDS,
    UNREAD,
    format_release_command,
    is_held,
)
from coterie_protocols.scheduling.repositories import Repository, build_topic
from coterie_protocols.workflow.secrets.secret_validation import validate_environment


@dataclass(slots=True)
class RuleImporter:
    """Shares the forge's rules with the coterie. It never replaces rules that the coterie has, shared or not."""

    api: GitHubApi
    repository: Repository
    sharing: SharedValueService
    notes: list[str] = field(default_factory=list[str])
    has_environments: bool = True
    """False if the forge has hidden the environments from the token."""
    conflicts: set[str] = field(default_factory=set[str])
    """The environments whose rules were not imported: they would replace local or wider ones, or this is no admin."""

    @property
    def _base(self) -> str:
        return f"/repos/{self.repository.full_name}"

    @property
    def _topic(self) -> str:
        return build_topic(self.repository.id, HOLDS)

    @property
    def _is_unread(self) -> bool:
        return UNREAD in read_notes(self.sharing.node, self._topic)

    def _locate(self, environment: str) -> str:
        return f"{self._base}/environments/{quote(environment, safe='')}"

    async def import_rules(self) -> list[str]:
        """Return the names of the forge's environments. Raise UserError.

        A new repository has all its environments held. After a success, only those are held whose rules are missing.
        """
        read = partial(_read_environment, self.api.host, self.repository.full_name.partition("/")[0])
        try:
            environments = await self.api.list_all(f"{self._base}/environments", read, "environments")
            for environment in environments:
                await self._import_rules(environment)
        except ApiError as error:
            if not is_denied(error):
                raise
            self.has_environments = False
            await self.sharing.release_environments(self.repository.id)
            return []
        if self._is_unread:
            await update_notes(self.sharing.node, self._topic, {**dict.fromkeys(self.conflicts, HELD), UNREAD: ""})
        return [environment["name"] for environment in environments]

    async def import_or_explain(self) -> None:
        """Like `import_rules`, but say in `notes` what is missing. The repository stays added whatever happens."""
        try:
            await self.import_rules()
            problem = "" if self.has_environments else "the token cannot read Actions"
        except UserError as error:
            problem = error.message
        for name in sorted(self.conflicts):
            waits = is_held(self.repository.id, name, self.sharing.node.coterie.get_notes)
            effect = "its jobs wait until an admin sets" if waits else "an admin can set"
            self.notes.append(
                f"the forge's rules for the environment {name} were not imported; {effect} all that should apply: "
                + format_release_command(name, self.repository.name)
            )
        if problem and self._is_unread:
            self.notes.append(
                f"cannot import the rules of its environments: {problem}; their jobs wait until this command can, "
                f"or an admin sets rules: {format_release_command('NAME', self.repository.name)}"
            )
        elif problem:
            self.notes.append(f"no rules of environments were imported: {problem}")

    async def _import_rules(self, environment: Mapping[str, Any]) -> None:
        name = environment["name"]
        policy = environment.get("deployment_branch_policy") or {}
        if self.sharing.has("environment", self.repository.name, name) or not (policy or environment["rules"]):
            return
        local = self.sharing.local.environments.get_rules((self.repository.name,))
        has_other_rules = validate_environment(name) in local or self.sharing.find_rules(self.repository.name, name)
        if has_other_rules or not self.sharing.node.local.may("admin"):
            self.conflicts.add(name.lower())
            return
        refs: list[tuple[str, str]] = []
        if policy.get("protected_branches"):
            params = {"protected": "true"}
            branches = await self.api.list_all(f"{self._base}/branches", lambda item: item["name"], params=params)
            refs = [("branch", branch.replace("+", "\\+")) for branch in branches]
        elif policy:
            refs = await self.api.list_all(
                f"{self._locate(name)}/deployment-branch-policies",
                lambda item: (item.get("type", "branch"), item["name"].replace("+", "\\+")),
                "branch_policies",
            )
            refs = refs or [("branch", "!**")]  # without any pattern, Coterie would allow every ref
        reviewers = environment["reviewers"]
        imported = ("branch_policy", "required_reviewers") if reviewers else ("branch_policy",)
        replaced = ", ".join(rule for rule in environment["rules"] if rule not in imported)
        branches, tags = ([pattern for kind, pattern in refs if kind == wanted] for wanted in ("branch", "tag"))
        node = self.sharing.node
        # Reviewers can approve only after someone has set up sign-in, which an import does not do.
        approves_here = node.local.may("work") if reviewers else bool(replaced)
        approvers = (*reviewers, node.me) if approves_here else reviewers
        view = EnvironmentView(name, self.repository.name, tuple(branches), tuple(tags), approvers)
        await self.sharing.set_environment(replace(view, prevent_self_review=environment["prevent_self_review"]))
        notes = [f"imported the rules of the environment {name}"]
        if reviewers:
            names = f"{' or '.join(map(name_forge_approver, reviewers))} after signing in (docs/guides/sign-in.md)"
            notes.append(
                f"this machine can approve its jobs, and so can {names}"
                if approves_here
                else f"its jobs can be approved only by {names}"
            )
        if replaced:
            notes.append(f"an approval {'also' if reviewers else 'on this machine'} replaces {replaced}")
        if environment["prevent_self_review"]:
            notes.append("nobody can approve a run that they started, and no person one whose pusher is unknown")
        self.notes.append("; ".join((*notes, "see: coterie environment list")))


def _read_environment(host: Host, owner: str, environment: Mapping[str, Any]) -> Mapping[str, Any]:
    rules = {str(rule["type"]): rule for rule in environment.get("protection_rules") or ()}
    review = rules.get("required_reviewers") or {}
    reviewers = tuple(
        parse_person(host, item["reviewer"]).to_approver()
        if item["type"] == "User"
        else format_team_approver(host.name, f"{owner}/{item['reviewer']['slug']}")
        for item in review.get("reviewers") or ()
        if item.get("reviewer")
    )
    details = {"reviewers": reviewers, "prevent_self_review": bool(reviewers and review.get("prevent_self_review"))}
    return {**environment, "name": str(environment["name"]), "rules": list(rules), **details}
