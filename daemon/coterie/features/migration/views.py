"""The steps and the views of `coterie repository migrate`."""

from dataclasses import dataclass
from typing import Literal

MigrationStep = Literal["plan", "shadow", "move", "undo"]


@dataclass(frozen=True, slots=True)
class MigratedWorkflowView:
    """A workflow of the default branch. `obstacles` are the reasons why it has to stay on the forge.

    `mode` says how it runs on the coterie. `on_forge` is `unknown` if the forge's API does not tell. `remedies` has,
    for each obstacle, the change that removes it. `warnings` are the failures that are predicted after a move.
    """

    file: str
    name: str
    mode: Literal["run", "moved", "shadow", "off"]
    on_forge: Literal["active", "disabled", "unknown"]
    obstacles: tuple[str, ...]
    remedies: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class MissingSecretView:
    """A secret that is not set on the coterie. `environment` is set if all jobs that read it use that one."""

    name: str
    environment: str
    is_override: bool = False
    """Whether the repository replaces its organization's value, so that a value for a pattern would be wrong."""


@dataclass(frozen=True, slots=True)
class RequiredCheckView:
    """A check that a branch rule requires, and the workflows that report it. If it `is_bound`, only one App may."""

    name: str
    branch: str
    workflows: tuple[str, ...]
    is_bound: bool


@dataclass(frozen=True, slots=True)
class ComparisonView:
    """A shadow run, and the forge's own run of the same commit. `skipped` counts the jobs that it left out."""

    run: str
    file: str
    event: str
    commit: str
    result: str
    seconds: float | None
    skipped: int
    forge_result: str
    forge_seconds: float | None


@dataclass(frozen=True, slots=True)
class MigrationView:
    """The state of a repository's migration.

    `chosen` has the workflows to which the step applies. `changes` are what it did to the forge, or would do in a dry
    run. `notes` are whatever else the user should know.
    """

    repository: str
    workflows: tuple[MigratedWorkflowView, ...]
    secrets: tuple[MissingSecretView, ...]
    checks: tuple[RequiredCheckView, ...]
    comparisons: tuple[ComparisonView, ...]
    chosen: tuple[str, ...]
    changes: tuple[str, ...]
    notes: tuple[str, ...]
    schema: Literal["coterie.migration/1"] = "coterie.migration/1"
