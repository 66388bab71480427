"""The secrets and configuration variables of this machine's user: one private file each, by repository and environment.

They leave the machine with the runs that are submitted here, and only those that a run can read.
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
    """Keeps the values of one kind in the file `path`. Every change is durable when the call returns.

    Repositories are given in any spelling that `repository_name` takes, or as OPEN.
    """

    def __init__(self, path: Path, kind: ValueKind, wall_ms: Callable[[], int]) -> None:
        """Raises UserError where the file is there and cannot be read."""
        self._path = path
        self._kind: ValueKind = kind
        self._wall_ms = wall_ms
        self._kept = read_values(path, kind)

    def list(self) -> tuple[ValueView, ...]:
        """Lists the values, those first that are open to all repositories and jobs; of secrets all but the value."""
        return tuple(
            self._view(repository, environment, name)
            for repository, environments in sorted(self._kept.items())
            for environment, inner in sorted(environments.items())
            for name in sorted(inner)
        )

    def scoped(self, repositories: Iterable[str] = ()) -> Scoped:
        """The values that are open to all, under those of a repository with these names; the last name counts most."""
        merged: dict[str, dict[str, str]] = {}
        for repository in (OPEN, *repositories):
            for environment, inner in self._kept.get(repository, NONE).items():
                merged.setdefault(environment, {}).update({name: kept.value for name, kept in inner.items()})
        return merged

    def bound_names(self) -> frozenset[str]:
        """The names of which some repository has a value of its own."""
        bound = (environments for repository, environments in self._kept.items() if repository != OPEN)
        return frozenset(name for environments in bound for inner in environments.values() for name in inner)

    def set(self, name: str, environment: str, value: str, repository: str = OPEN) -> ValueView:
        """Adds or replaces one. Raises BadValue and DiskFailed; neither tells the value."""
        name, environment, repository = checked_name(name), checked_environment(environment), self._known(repository)
        environments = self._kept.get(repository, NONE)
        inner = environments.get(environment, {})
        self._require_room(name, inner, environment, environments, repository)
        kept = KeptValue(checked_value(name, value), self._wall_ms())
        self._write({**self._kept, repository: {**environments, environment: {**inner, name: kept}}})
        return self._view(repository, environment, name)

    def remove(self, name: str, environment: str, repository: str = OPEN) -> None:
        """Forgets one. Raises NotFound, DiskFailed."""
        name, environment, repository = checked_name(name), checked_environment(environment), self._known(repository)
        environments = self._kept.get(repository, NONE)
        inner = dict(environments.get(environment, {}))
        if inner.pop(name, None) is None:
            where = f" in the environment {environment}" if environment else ""
            whose = f" of the repository {repository}" if repository else ""
            raise NotFound(f"no {self._kind} {name}{where}{whose}", f"see: coterie {self._kind} list")
        self._write({**self._kept, repository: {**environments, environment: inner}})

    def _require_room(
        self, name: str, inner: Collection[str], environment: str, environments: Collection[str], repository: str
    ) -> None:
        hint = f"see: coterie {self._kind} list"
        if name not in inner and len(inner) >= VALUES_MAX:
            raise BadValue(f"there are {VALUES_MAX} {self._kind}s already", hint)
        if environment not in environments and len(environments) > ENVIRONMENTS_MAX:
            raise BadValue(f"there are {ENVIRONMENTS_MAX} environments already", hint)
        if repository not in self._kept and len(self._kept.keys() - {OPEN}) >= REPOSITORIES_MAX:
            raise BadValue(f"{REPOSITORIES_MAX} repositories have {self._kind}s already", hint)

    def _known(self, repository: str) -> str:
        """The name of a repository, which may also be spelt as `list` shows it."""
        return repository if repository == OPEN or repository in self._kept else repository_name(repository)

    def _view(self, repository: str, environment: str, name: str) -> ValueView:
        kept = self._kept[repository][environment][name]
        shown = kept.value if self._kind == "variable" else None
        return ValueView(name, environment, rfc3339(kept.updated_ms), shown, repository)

    def _write(self, kept: Mapping[str, Environments]) -> None:
        filled = {
            repository: {environment: inner for environment, inner in environments.items() if inner}
            for repository, environments in kept.items()
        }
        kept = {repository: environments for repository, environments in filled.items() if environments}
        write_file_durably(self._path, json.dumps(to_document(self._kind, kept), indent=1).encode())
        self._kept = kept


@dataclass(frozen=True, slots=True)
class KeptValues:
    """The values that are kept here for runs, and the rules of environments."""

    secrets: ValueStore
    variables: ValueStore
    environments: EnvironmentStore

    @classmethod
    def below(cls, directory: Path, wall_ms: Callable[[], int]) -> "KeptValues":
        """The stores of the daemon whose data are in `directory`. Raises UserError."""
        return cls(
            ValueStore(directory / "secrets.json", "secret", wall_ms),
            ValueStore(directory / "variables.json", "variable", wall_ms),
            EnvironmentStore(directory / "environments.json"),
        )

    def all_variables(self, given: Mapping[str, str], repositories: Iterable[str] = ()) -> Scoped:
        """The variables of a repository's runs with those of one submission over them."""
        return _with_given(self.variables.scoped(repositories), given)

    def sealed_secrets(
        self,
        used: ValuesUsed,
        given: Mapping[str, str],
        submitter: PeerId,
        workers: Collection[PeerId],
        known: Scoped | None = None,
    ) -> str:
        """The secrets that a run can read, sealed for `workers`; "" where that is none.

        They are the `known` ones, by default those that are kept here for all repositories, with the `given` ones over
        them.
        """
        kept = self.secrets.scoped() if known is None else known
        needed = used.needed_secrets(_with_given(kept, given))
        if not needed:
            return ""
        if not workers:
            raise UserError("no member may work yet, so nobody could read the run's secrets", "see: coterie peer list")
        return seal(needed, submitter, workers, secrets.token_bytes(RANDOM_BYTES))


def _with_given(kept: Scoped, given: Mapping[str, str]) -> Scoped:
    """Adds the values that were given for one run: they count in every environment."""
    over = {checked_name(name): checked_value(name, value) for name, value in given.items()}
    scopes = {
        scope: {name: value for name, value in inner.items() if name not in over} for scope, inner in kept.items()
    }
    return {**scopes, "": {**scopes.get("", {}), **over}}
