"""The options of `coterie workflow run`, in a form that can be saved for `--resume`."""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, fields
from typing import Any, Literal, cast

from coterie_protocols.workflow.run_metadata import RunMetadata


@dataclass(frozen=True, slots=True)
class RunRequest:
    """A request to run one workflow file. Paths are absolute. The field names are keys in `run.jsonl`.

    - `tree`: the source tree for `actions/checkout`. With `checked_out`, every job starts with it checked out.
    - `matrix`: the values to run for each matrix key.
    - `env`: variables that override those in the workflow.
    - `secrets`: secret names only, never values.
    - `value_files`: the files from which secrets and variables were read. They stay out of the source tree.
    - `labels`: labels in addition to this machine's own.
    - `actions`: a local directory for each `owner/repo@ref`.
    - `action_mirrors`: a directory of Git repositories, laid out as owner/repo or owner/repo.git.
    - `git`: overrides for the tree's Git metadata.
    - `as_act`: behave like act: skip jobs that cannot run here, and ignore unknown inputs and matrix values.
    """

    file: str
    tree: str
    event: str | None = None
    payload: Mapping[str, Any] = field(default_factory=dict[str, Any])
    inputs: Mapping[str, str] = field(default_factory=dict[str, str])
    jobs: tuple[str, ...] = ()
    matrix: Mapping[str, tuple[str, ...]] = field(default_factory=dict[str, tuple[str, ...]])
    env: Mapping[str, str] = field(default_factory=dict[str, str])
    variables: Mapping[str, str] = field(default_factory=dict[str, str])
    secrets: tuple[str, ...] = ()
    labels: tuple[str, ...] = ()
    actions: Mapping[str, str] = field(default_factory=dict[str, str])
    action_mirrors: str | None = None
    actor: str | None = None
    checked_out: bool = False
    isolation: Literal["auto", "walled", "bwrap", "landlock", "host"] | None = None
    git: RunMetadata = field(default_factory=RunMetadata)
    as_act: bool = False
    skips_other_platforms: bool = False
    value_files: tuple[str, ...] = ()


def request_to_json(request: RunRequest) -> dict[str, Any]:
    return {**asdict(request), "git": request.git.to_map()}


def request_from_json(document: Mapping[str, Any]) -> RunRequest:
    """Parse a saved request. Raise KeyError or TypeError if it is from an incompatible version."""
    field_names = {request_field.name for request_field in fields(RunRequest)}
    values = {name: value for name, value in document.items() if name in field_names}
    for name in ("jobs", "secrets", "labels"):
        values[name] = tuple(values[name])
    values["value_files"] = tuple(values.get("value_files", ()))
    values["git"] = RunMetadata.from_map(values.get("git", {}))
    matrix = cast(dict[str, list[str]], values["matrix"])
    values["matrix"] = {key: tuple(allowed) for key, allowed in matrix.items()}
    return RunRequest(**values)
