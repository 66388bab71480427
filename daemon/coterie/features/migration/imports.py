"""Imports a repository's variables and environment rules, which stop applying once its workflows have moved."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from coterie.forge.client.responses import ApiError, is_denied
from coterie.forge.repositories.environment_rules import RuleImporter
from coterie_protocols.workflow.secrets.secret_validation import BadValue


@dataclass(slots=True)
class Importer(RuleImporter):
    """Shares the forge's values with the coterie. It never replaces one that the coterie has, shared or not."""

    lacks_write_default: bool = False
    """Whether jobs without `permissions` can write on the forge, and the coterie has no such setting yet."""

    async def run(self) -> None:
        """Raise UserError on failure."""
        if not self.api.host.dialect.has_actions_settings:
            owner = self.repository.full_name.partition("/")[0]
            await self._import_variables("", "", f"{self._base}/actions/variables", f"/orgs/{owner}/actions/variables")
            return
        paths = f"{self._base}/actions/variables", f"{self._base}/actions/organization-variables"
        await self._import_variables("", "variables", *paths)
        await self._read_default_permissions()
        for name in await self.import_rules():
            await self._import_variables(name, "variables", f"{self._locate(name)}/variables")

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
