"""The options of one `coterie workflow run`, in a form that can be kept for `--resume`."""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, fields
from typing import Any, Literal, cast


@dataclass(frozen=True, slots=True)
class RunRequest:
    """One run of one file. Paths are absolute texts.

    `tree` is the source tree that `actions/checkout` gives, and with `checked_out` every job finds it in place.
    `matrix` maps a key to the values of it that run. `env` counts more than what the workflow sets itself. `secrets`
    are their names alone. `labels` are served beside those that this machine has anyway, `actions` maps
    `owner/repo@ref` to a folder; `action_mirrors` is a folder of git repositories, as owner/repo or owner/repo.git.
    `git` counts more than what git tells of the tree. `as_act`: what cannot run here is skipped, and inputs and matrix
    values that the workflow does not know are ignored.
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
    git: Mapping[str, str] = field(default_factory=dict[str, str])
    as_act: bool = False


def request_to_json(request: RunRequest) -> dict[str, Any]:
    """The request as JSON knows it."""
    return asdict(request)


def request_from_json(document: Mapping[str, Any]) -> RunRequest:
    """The request again. Raises KeyError or TypeError where the document is not of this version."""
    known = {each.name for each in fields(RunRequest)}
    values = {name: value for name, value in document.items() if name in known}
    for name in ("jobs", "secrets", "labels"):
        values[name] = tuple(values[name])
    matrix = cast(dict[str, list[str]], values["matrix"])
    values["matrix"] = {key: tuple(allowed) for key, allowed in matrix.items()}
    return RunRequest(**values)
