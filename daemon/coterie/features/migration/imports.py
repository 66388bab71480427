"""Imports a repository's variables and environment rules, which stop applying once its workflows have moved."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any
from urllib.parse import quote

from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.secrets.views import EnvironmentView
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, is_denied
from coterie.forge.hosts import Host
from coterie.forge.permissions import parse_person
from coterie_protocols.clock.people import format_team_approver, name_forge_approver
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.workflow.secrets.secret_validation import BadValue, validate_environment


@dataclass(slots=True)
class Importer:
    """Shares the forge's values with the coterie. It never replaces one that the coterie has, shared or not."""

    api: GitHubApi
    repository: Repository
    sharing: SharedValueService
    notes: list[str] = field(default_factory=list[str])
    has_environments: bool = True
    """False if the forge has hidden the environments from the token."""
    conflicts: set[str] = field(default_factory=set[str])
    """The environments whose rules were not imported, because that would replace local ones or those for all."""
    lacks_write_default: bool = False
    """Whether jobs without `permissions` can write on the forge, and the coterie has no such setting yet."""

    @property
    def _base(self) -> str:
        return f"/repos/{self.repository.full_name}"

    async def run(self) -> None:
        """Raise UserError on failure."""
        if not self.api.host.dialect.has_actions_settings:
            owner = self.repository.full_name.partition("/")[0]
            await self._import_variables("", "", f"{self._base}/actions/variables", f"/orgs/{owner}/actions/variables")
            return
        paths = f"{self._base}/actions/variables", f"{self._base}/actions/organization-variables"
        await self._import_variables("", "variables", *paths)
        await self._read_default_permissions()
        try:
            read = partial(_read_environment, self.api.host, self.repository.full_name.partition("/")[0])
            for environment in await self.api.list_all(f"{self._base}/environments", read, "environments"):
                path = f"{self._base}/environments/{quote(environment['name'], safe='')}"
                await self._import_rules(environment, path)
                await self._import_variables(environment["name"], "variables", f"{path}/variables")
        except ApiError as error:
            if not is_denied(error):
                raise
            self.has_environments = False

    async def _read_default_permissions(self) -> None:
        if self.repository.default_permissions:
            return
        try:
            settings = (await self.api.get(f"{self._base}/actions/permissions/workflow")).json_object()
        except ApiError as error:
            if not is_denied(error):
                raise
            return
        self.lacks_write_default = settings.get("default_workflow_permissions") == "write"

    async def _import_variables(self, environment: str, key: str, own_path: str, *owner_paths: str) -> None:
        def read(variable: Mapping[str, Any]) -> tuple[str, str]:
            return str(variable["name"]), str(variable["value" if key else "data"])

        values: dict[str, str] = {}
        for path in (own_path, *owner_paths):  # the first value of a name wins
            try:
                variables = await self.api.list_all(path, read, key)
            except ApiError as error:
                if not is_denied(error) and error.status != 422:  # a user is not an organization
                    raise
                if path == own_path and error.status == 403:
                    self.notes.append(f"no variables were imported: {error.message}")
                continue
            values = dict(variables) | values
        scope = self.repository.name, environment.lower()
        shared = self.sharing.list_values("variable")
        known = {item.name: item.value for item in shared if (item.repository, item.environment) == scope}
        for name, value in values.items():
            subject = f"the variable {name}{f' of {environment}' if environment else ''}"
            try:
                if self.sharing.local.variables.get(name, environment, self.repository.name) is not None:
                    self.notes.append(f"{subject} is stored only on this machine; see: coterie variable share --help")
                elif not self.sharing.has("variable", *scope, name):
                    await self.sharing.set_value("variable", *scope, name, value)
                    self.notes.append(f"imported {subject}")
                elif known.get(name.upper(), value) != value:
                    self.notes.append(f"{subject} has another value on the forge; see: coterie variable list")
            except BadValue as error:
                self.notes.append(f"cannot import {subject}: {error.message}")

    async def _import_rules(self, environment: Mapping[str, Any], path: str) -> None:
        name, policy = environment["name"], environment.get("deployment_branch_policy") or {}
        if self.sharing.has("environment", self.repository.name, name) or not (policy or environment["rules"]):
            return
        local = self.sharing.local.environments.get_rules((self.repository.name,))
        if validate_environment(name) in local or self.sharing.find_rules(self.repository.name, name):
            self.conflicts.add(name.lower())
            return
        refs: list[tuple[str, str]] = []
        if policy.get("protected_branches"):
            params = {"protected": "true"}
            branches = await self.api.list_all(f"{self._base}/branches", lambda item: item["name"], params=params)
            refs = [("branch", branch.replace("+", "\\+")) for branch in branches]
        elif policy:
            refs = await self.api.list_all(
                f"{path}/deployment-branch-policies",
                lambda item: (item.get("type", "branch"), item["name"].replace("+", "\\+")),
                "branch_policies",
            )
            refs = refs or [("branch", "!**")]  # without any pattern, Coterie would allow every ref
        reviewers = environment["reviewers"]
        imported = ("branch_policy", "required_reviewers") if reviewers else ("branch_policy",)
        replaced = ", ".join(rule for rule in environment["rules"] if rule not in imported)
        branches, tags = ([pattern for kind, pattern in refs if kind == wanted] for wanted in ("branch", "tag"))
        node = self.sharing.node
        # Reviewers can approve only after someone has set up sign-in, which a migration does not do.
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
