"""Stores this machine's secrets and variables by repository and environment, in one private file per kind.

Values leave the machine only with runs that are submitted here, and only if the run can read them.
"""

import json
import secrets
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

from coterie.cluster.secrets.environment_store import EnvironmentStore
from coterie.cluster.secrets.value_file import (
    ENVIRONMENTS_MAX,
    NONE,
    OPEN,
    REPOSITORIES_MAX,
    VALUES_MAX,
    Environments,
    KeptValue,
    ValueKind,
    read_values,
    to_document,
)
from coterie.cluster.views import ValueView
from coterie.source.git.repository_names import repository_name
from coterie.system.disk import write_file_durably
from coterie.system.wall_clock import rfc3339
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.workflow.sealing import RANDOM_BYTES, seal
from coterie_protocols.workflow.value_names import (
    BadValue,
    checked_environment,
    checked_name,
    checked_value,
)
from coterie_protocols.workflow.values_used import Scoped, ValuesUsed


class ValueStore:
    """Stores secrets or variables in the file `path`. Every change is durable when the call returns.

    A repository can be given in any form that `repository_name` accepts, or as ALL_REPOSITORIES.
    """

    def __init__(self, path: Path, kind: ValueKind, wall_ms: Callable[[], int]) -> None:
        """Load the file. Raise UserError if it exists but cannot be read."""
        self._path = path
        self._kind: ValueKind = kind
        self._wall_ms = wall_ms
        self._kept = read_values(path, kind)

    def list(self) -> tuple[ValueView, ...]:
        """Return all entries, starting with those for all repositories and jobs. The values of secrets are omitted."""
        return tuple(
            self._view(repository, environment, name)
            for repository, environments in sorted(self._kept.items())
            for environment, values in sorted(environments.items())
            for name in sorted(values)
        )

    def scoped(self, repositories: Iterable[str] = ()) -> Scoped:
        """Return the values for a repository with the given names, by environment.

        Repository values override the values for all repositories, and later names override earlier ones.
        """
        merged: dict[str, dict[str, str]] = {}
        for repository in (OPEN, *repositories):
            for environment, values in self._kept.get(repository, NONE).items():
                merged.setdefault(environment, {}).update({name: entry.value for name, entry in values.items()})
        return merged

    def bound_names(self) -> frozenset[str]:
        """Return the names that have a repository-scoped value in any repository."""
        repository_scoped = (environments for repository, environments in self._kept.items() if repository != OPEN)
        return frozenset(
            name for environments in repository_scoped for values in environments.values() for name in values
        )

    def set(self, name: str, environment: str, value: str, repository: str = OPEN) -> ValueView:
        """Add or replace a value. May raise BadValue or DiskFailed, whose messages never include the value."""
        name, environment, repository = checked_name(name), checked_environment(environment), self._known(repository)
        environments = self._kept.get(repository, NONE)
        values = environments.get(environment, {})
        self._require_room(name, values, environment, environments, repository)
        entry = KeptValue(checked_value(name, value), self._wall_ms())
        self._write({**self._kept, repository: {**environments, environment: {**values, name: entry}}})
        return self._view(repository, environment, name)

    def remove(self, name: str, environment: str, repository: str = OPEN) -> None:
        """Delete a value. May raise NotFound or DiskFailed."""
        name, environment, repository = checked_name(name), checked_environment(environment), self._known(repository)
        environments = self._kept.get(repository, NONE)
        values = dict(environments.get(environment, {}))
        if values.pop(name, None) is None:
            environment_suffix = f" in the environment {environment}" if environment else ""
            repository_suffix = f" of the repository {repository}" if repository else ""
            raise NotFound(
                f"{self._kind} {name} not found{environment_suffix}{repository_suffix}",
                f"see: coterie {self._kind} list",
            )
        self._write({**self._kept, repository: {**environments, environment: values}})

    def _require_room(
        self, name: str, values: Collection[str], environment: str, environments: Collection[str], repository: str
    ) -> None:
        hint = f"see: coterie {self._kind} list"
        if name not in values and len(values) >= VALUES_MAX:
            raise BadValue(f"the limit of {VALUES_MAX} {self._kind}s has been reached", hint)
        if environment not in environments and len(environments) > ENVIRONMENTS_MAX:
            raise BadValue(f"the limit of {ENVIRONMENTS_MAX} environments has been reached", hint)
        if repository not in self._kept and len(self._kept.keys() - {OPEN}) >= REPOSITORIES_MAX:
            raise BadValue(f"the limit of {REPOSITORIES_MAX} repositories with {self._kind}s has been reached", hint)

    def _known(self, repository: str) -> str:
        """Normalize a repository name. Names that `list` returns are accepted unchanged."""
        return repository if repository == OPEN or repository in self._kept else repository_name(repository)

    def _view(self, repository: str, environment: str, name: str) -> ValueView:
        entry = self._kept[repository][environment][name]
        visible_value = entry.value if self._kind == "variable" else None
        return ValueView(name, environment, rfc3339(entry.updated_ms), visible_value, repository)

    def _write(self, stored: Mapping[str, Environments]) -> None:
        non_empty = {
            repository: {environment: values for environment, values in environments.items() if values}
            for repository, environments in stored.items()
        }
        stored = {repository: environments for repository, environments in non_empty.items() if environments}
        write_file_durably(self._path, json.dumps(to_document(self._kind, stored), indent=1).encode())
        self._kept = stored


@dataclass(frozen=True, slots=True)
class KeptValues:
    """This machine's stores of secrets, variables and environment rules."""

    secrets: ValueStore
    variables: ValueStore
    environments: EnvironmentStore

    @classmethod
    def below(cls, directory: Path, wall_ms: Callable[[], int]) -> "KeptValues":
        """Open the stores in a daemon's data directory. May raise UserError."""
        return cls(
            ValueStore(directory / "secrets.json", "secret", wall_ms),
            ValueStore(directory / "variables.json", "variable", wall_ms),
            EnvironmentStore(directory / "environments.json"),
        )

    def all_variables(self, overrides: Mapping[str, str], repositories: Iterable[str] = ()) -> Scoped:
        """Return a repository's variables with the overrides of one submission applied."""
        return _with_given(self.variables.scoped(repositories), overrides)

    def sealed_secrets(
        self,
        used: ValuesUsed,
        overrides: Mapping[str, str],
        submitter: PeerId,
        workers: Collection[PeerId],
        base: Scoped | None = None,
    ) -> str:
        """Seal the secrets that a run can read for `workers`. Return an empty string if there are none.

        `overrides` are applied on top of `base`, which defaults to the stored secrets for all repositories.
        """
        stored = self.secrets.scoped() if base is None else base
        needed = used.needed_secrets(_with_given(stored, overrides))
        if not needed:
            return ""
        if not workers:
            raise UserError("cannot seal the run's secrets: no member has the `work` role", "see: coterie peer list")
        return seal(needed, submitter, workers, secrets.token_bytes(RANDOM_BYTES))


def _with_given(stored: Scoped, overrides: Mapping[str, str]) -> Scoped:
    """Apply the overrides of one run. They take precedence in every environment."""
    validated = {checked_name(name): checked_value(name, value) for name, value in overrides.items()}
    scopes = {
        scope: {name: value for name, value in values.items() if name not in validated}
        for scope, values in stored.items()
    }
    return {**scopes, "": {**scopes.get("", {}), **validated}}
