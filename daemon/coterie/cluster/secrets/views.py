"""API views of secrets, variables and environments. Their keys are stable, as in `cluster/views.py`."""

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True)
class ValueView:
    """A secret or variable. Unless it `is_shared`, it is stored only on this machine.

    The `value` of a secret is null. An empty `environment` means all jobs, and an empty `repository` means all
    repositories. If it `is_orphaned`, its repository was removed or recreated, and no run gets it.
    """

    name: str
    environment: str
    updated_at: str
    value: str | None
    repository: str = ""
    is_shared: bool = False
    is_orphaned: bool = False
    is_pattern: bool = False
    """Whether `repository` is a pattern. It is not if a release before 0.5.0 stored the value."""
    includes_public: bool = False
    """Whether a pattern's secret also applies to repositories that are not known to be private."""
    matches: tuple[str, ...] = ()
    """The repositories to which it applies through its pattern."""


@dataclass(frozen=True, slots=True)
class ValuesView:
    """The secrets or the variables that are stored on this machine or shared."""

    values: tuple[ValueView, ...]
    schema: Literal["coterie.values/1"] = "coterie.values/1"


@dataclass(frozen=True, slots=True)
class EnvironmentView:
    """The protection rules of a deployment environment.

    `branches` and `tags` are patterns for the refs whose jobs may use it. One of the `approvers` must approve each job.
    The rules apply to runs of `repository`, or to all runs if that is empty. Jobs in a `protected` environment start at
    most once. If it is null, they do so only in repositories that were added.

    `is_orphaned` means that `repository` was removed or recreated. `closes` lists the repositories of the same name
    that cannot use the environment until they have rules of their own. `warnings` name the rules that members with an
    older release would ignore.
    """

    name: str
    repository: str
    branches: tuple[str, ...]
    tags: tuple[str, ...]
    approvers: tuple[str, ...]
    protected: bool | None = None
    prevent_self_review: bool = False
    is_shared: bool = False
    is_orphaned: bool = False
    closes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    is_pattern: bool = False
    matches: tuple[str, ...] = ()
    """The repositories to which the rules apply because `repository` is a pattern."""
    schema: Literal["coterie.environment/1"] = "coterie.environment/1"


@dataclass(frozen=True, slots=True)
class EnvironmentsView:
    """The environments that have protection rules, on this machine or shared."""

    environments: tuple[EnvironmentView, ...]
    schema: Literal["coterie.environments/1"] = "coterie.environments/1"


@dataclass(frozen=True, slots=True)
class SecretSearchView:
    """The name of the first secret that was found, if any, and the index of its text."""

    secret: str = ""
    index: int = 0
    schema: Literal["coterie.secret-search/1"] = "coterie.secret-search/1"
