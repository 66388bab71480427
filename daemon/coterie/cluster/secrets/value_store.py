"""Stores this machine's secrets and variables by repository and environment, in one private file per kind.

Values leave the machine only with runs that are submitted here, and only if the run can read them.
"""

import json
import secrets
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from coterie.cluster.secrets.environment_store import EnvironmentStore
from coterie.cluster.secrets.value_file import (
    ALL_REPOSITORIES,
    ENVIRONMENTS_MAX,
    NO_VALUES,
    REPOSITORIES_MAX,
    VALUES_MAX,
    StoredValue,
    ValueKind,
    ValuesByEnvironment,
    read_values,
    to_document,
)
from coterie.cluster.secrets.views import ValueView
from coterie.source.git.repository_names import normalize_repository_name
from coterie.system.disk import write_file_durably
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.workflow.secrets.sealed_secrets import RANDOM_BYTES, seal
from coterie_protocols.workflow.secrets.secret_usage import ScopedValues, SecretUsage
from coterie_protocols.workflow.secrets.secret_validation import (
    BadValue,
    validate_environment,
    validate_name,
    validate_value,
)
from coterie_protocols.workflow.secrets.value_scopes import is_pattern_scope, rank_scope, selects_repository


class ValueStore:
    """Stores secrets or variables in the file `path`. Every change is durable when the call returns.

    A repository can be given in any form that `normalize_repository_name` accepts, or as ALL_REPOSITORIES.
    """

    def __init__(self, path: Path, kind: ValueKind, wall_ms: Callable[[], int]) -> None:
        """Load the file. Raise UserError if it exists but cannot be read."""
        self._path = path
        self._kind: ValueKind = kind
        self._wall_ms = wall_ms
        self._stored = read_values(path, kind)
        self.revision = 0
        """The number of changes since the file was loaded."""

    def list(self) -> tuple[ValueView, ...]:
        """Return all entries, starting with those for all repositories and jobs. The values of secrets are omitted."""
        return tuple(
            self._build_view(repository, environment, name)
            for repository, environments in sorted(self._stored.items())
            for environment, values in sorted(environments.items())
            for name in sorted(values)
        )

    def get_values(self, repositories: Iterable[str] = (), recorded: Repository | None = None) -> ScopedValues:
        """Return the values by environment for a repository, whose alternative names are `repositories`.

        Later names override earlier ones, then the patterns that select its record, then the values for all.
        """
        merged: dict[str, dict[str, str]] = {}
        for _, environment, name, value in self._iter_applicable(repositories, recorded):
            merged.setdefault(environment, {})[name] = value
        return merged

    def get_scopes(self, repositories: Iterable[str], recorded: Repository | None) -> Mapping[str, str]:
        """Return the most specific scope of each name in `get_values`."""
        return {name: scope for scope, _, name, _ in self._iter_applicable(repositories, recorded)}

    def _iter_applicable(
        self, repositories: Iterable[str], recorded: Repository | None
    ) -> Iterator[tuple[str, str, str, str]]:
        """Yield the scope, environment, name and value of a repository's entries, least specific first."""
        patterns = sorted(filter(is_pattern_scope, self._stored), key=rank_scope)
        for scope in (ALL_REPOSITORIES, *patterns, *repositories):
            for environment, values in self._stored.get(scope, NO_VALUES).items():
                for name, entry in values.items():
                    private_only = self._kind == "secret" and not entry.includes_public
                    if scope not in patterns or (
                        entry.is_pattern and selects_repository(scope, recorded, private_only=private_only)
                    ):
                        yield scope, environment, name, entry.value

    def get(self, name: str, environment: str, repository: str = ALL_REPOSITORIES) -> StoredValue | None:
        """Return the entry with exactly this scope, or None if there is none. May raise BadValue."""
        environments = self._stored.get(self._normalize_repository(repository), NO_VALUES)
        return environments.get(validate_environment(environment), {}).get(validate_name(name))

    def get_repository_scoped_names(self) -> frozenset[str]:
        """Return the names that have a value for some repository or pattern."""
        repository_scoped = (environments for scope, environments in self._stored.items() if scope != ALL_REPOSITORIES)
        return frozenset(
            name for environments in repository_scoped for values in environments.values() for name in values
        )

    def set(
        self, name: str, environment: str, value: str, repository: str = ALL_REPOSITORIES, public: bool = False
    ) -> ValueView:
        """Add or replace a value. May raise BadValue or DiskFailed, whose messages never include the value."""
        name, environment, repository = (
            validate_name(name),
            validate_environment(environment),
            self._normalize_repository(repository),
        )
        environments = self._stored.get(repository, NO_VALUES)
        values = environments.get(environment, {})
        self._check_limits(name, values, environment, environments, repository)
        entry = StoredValue(validate_value(name, value), self._wall_ms(), is_pattern_scope(repository), public)
        self._write({**self._stored, repository: {**environments, environment: {**values, name: entry}}})
        return self._build_view(repository, environment, name)

    def remove(self, name: str, environment: str, repository: str = ALL_REPOSITORIES) -> None:
        """Delete a value. May raise NotFound or DiskFailed."""
        name, environment, repository = (
            validate_name(name),
            validate_environment(environment),
            self._normalize_repository(repository),
        )
        environments = self._stored.get(repository, NO_VALUES)
        values = dict(environments.get(environment, {}))
        if values.pop(name, None) is None:
            environment_suffix = f" in the environment {environment}" if environment else ""
            repository_suffix = f" for the repository {repository}" if repository else ""
            raise NotFound(
                f"{self._kind} {name} not found{environment_suffix}{repository_suffix}",
                f"see: coterie {self._kind} list",
            )
        self._write({**self._stored, repository: {**environments, environment: values}})

    def _check_limits(
        self, name: str, values: Collection[str], environment: str, environments: Collection[str], repository: str
    ) -> None:
        hint = f"see: coterie {self._kind} list"
        if name not in values and len(values) >= VALUES_MAX:
            raise BadValue(f"the limit of {VALUES_MAX} {self._kind}s has been reached", hint)
        if environment not in environments and len(environments) > ENVIRONMENTS_MAX:
            raise BadValue(f"the limit of {ENVIRONMENTS_MAX} environments has been reached", hint)
        if repository not in self._stored and len(self._stored.keys() - {ALL_REPOSITORIES}) >= REPOSITORIES_MAX:
            raise BadValue(f"the limit of {REPOSITORIES_MAX} repositories with {self._kind}s has been reached", hint)

    def _normalize_repository(self, repository: str) -> str:
        """Normalize a repository name. Names that `list` returns are accepted unchanged."""
        return (
            repository
            if repository == ALL_REPOSITORIES or repository in self._stored
            else normalize_repository_name(repository)
        )

    def _build_view(self, repository: str, environment: str, name: str) -> ValueView:
        entry = self._stored[repository][environment][name]
        visible_value = entry.value if self._kind == "variable" else None
        view = ValueView(name, environment, format_rfc3339(entry.updated_ms), visible_value, repository)
        return replace(view, is_pattern=entry.is_pattern, includes_public=entry.includes_public)

    def _write(self, stored: Mapping[str, ValuesByEnvironment]) -> None:
        non_empty = {
            repository: {environment: values for environment, values in environments.items() if values}
            for repository, environments in stored.items()
        }
        stored = {repository: environments for repository, environments in non_empty.items() if environments}
        write_file_durably(self._path, json.dumps(to_document(self._kind, stored), indent=1).encode())
        self._stored = stored
        self.revision += 1


@dataclass(frozen=True, slots=True)
class ValueStores:
    """This machine's stores of secrets, variables and environment rules."""

    secrets: ValueStore
    variables: ValueStore
    environments: EnvironmentStore

    @classmethod
    def in_directory(cls, directory: Path, wall_ms: Callable[[], int]) -> "ValueStores":
        """Open the stores in a daemon's data directory. May raise UserError."""
        return cls(
            ValueStore(directory / "secrets.json", "secret", wall_ms),
            ValueStore(directory / "variables.json", "variable", wall_ms),
            EnvironmentStore(directory / "environments.json"),
        )

    @property
    def revision(self) -> int:
        """A number that increases with every change to any of the stores."""
        return self.secrets.revision + self.variables.revision + self.environments.revision

    def seal_secrets(
        self,
        used: SecretUsage,
        overrides: Mapping[str, str],
        submitter: PeerId,
        workers: Collection[PeerId],
        base: ScopedValues | None = None,
    ) -> str:
        """Seal the secrets that a run can read for `workers`. Return an empty string if there are none.

        `overrides` are applied on top of `base`, which defaults to the stored secrets for all repositories.
        """
        stored = self.secrets.get_values() if base is None else base
        return seal_for_members(used.select_secrets(apply_overrides(stored, overrides)), submitter, workers)


def seal_for_members(values: ScopedValues, submitter: PeerId, members: Collection[PeerId]) -> str:
    """Seal the secrets of a run. Return an empty string if there are none. May raise UserError."""
    if not values:
        return ""
    if not members:
        raise UserError("cannot seal the run's secrets: no machine has the `work` role", "see: coterie peer list")
    return seal(values, submitter, members, secrets.token_bytes(RANDOM_BYTES), lists_names=True)


def apply_overrides(stored: ScopedValues, overrides: Mapping[str, str]) -> ScopedValues:
    """Apply the overrides of one run. They take precedence in every environment."""
    validated = {validate_name(name): validate_value(name, value) for name, value in overrides.items()}
    scopes = {
        scope: {name: value for name, value in values.items() if name not in validated}
        for scope, values in stored.items()
    }
    return {**scopes, "": {**scopes.get("", {}), **validated}}
