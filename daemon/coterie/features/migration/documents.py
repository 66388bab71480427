"""The types of the JSON documents that clients read from the daemon.

Do not edit: `make generate` writes this file from the views that the routes return, which describe the fields.
"""

from typing import Literal, TypedDict


class MigratedWorkflowDocument(TypedDict):
    file: str
    name: str
    mode: Literal["run", "moved", "shadow", "off"]
    on_forge: Literal["active", "disabled", "unknown"]
    obstacles: list[str]
    remedies: list[str]
    warnings: list[str]


class MissingSecretDocument(TypedDict):
    name: str
    environment: str
    is_override: bool


class RequiredCheckDocument(TypedDict):
    name: str
    branch: str
    workflows: list[str]
    is_bound: bool


class ComparisonDocument(TypedDict):
    run: str
    file: str
    event: str
    commit: str
    result: str
    seconds: float | None
    skipped: int
    forge_result: str
    forge_seconds: float | None


class MigrationDocument(TypedDict):
    repository: str
    workflows: list[MigratedWorkflowDocument]
    secrets: list[MissingSecretDocument]
    checks: list[RequiredCheckDocument]
    comparisons: list[ComparisonDocument]
    chosen: list[str]
    changes: list[str]
    notes: list[str]
    schema: Literal["coterie.migration/1"]
