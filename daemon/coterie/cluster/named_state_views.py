"""What the API says about named states."""

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True)
class StateVersionView:
    """A version that is kept. `run` is empty for an upload. `holders` names the reachable machines with it."""

    number: int
    saved_at: str
    run: str
    files: int
    size_bytes: int
    holders: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class NamedStateView:
    """A state of a `repository` and a `ref`, a private one of a `machine`, or one of all submitted runs.

    The current version is the first. `writer` describes the job that writes it now, and `problem` why none could.
    """

    name: str
    repository: str
    ref: str
    machine: str
    creator: str
    versions: tuple[StateVersionView, ...]
    writer: str
    problem: str
    schema: Literal["coterie.state/1"] = "coterie.state/1"


@dataclass(frozen=True, slots=True)
class NamedStatesView:
    """The named states."""

    states: tuple[NamedStateView, ...]
    schema: Literal["coterie.states/1"] = "coterie.states/1"


@dataclass(frozen=True, slots=True)
class StateProblemsView:
    """Why states are unavailable, by the job or the state concerned."""

    problems: dict[str, str]
    schema: Literal["coterie.state-problems/1"] = "coterie.state-problems/1"
