"""The result of a prediction.

Predictions ignore steps with `continue-on-error`, commands whose failure the script handles, and missing files, which a
step may create. An obstacle is conditional if it depends on a script's branch, on a value of the run, or on what a
version manager installs.
"""

from dataclasses import dataclass
from typing import Literal

ObstacleKind = Literal["platform", "label", "service", "tool", "token", "sandbox", "event", "context"]


@dataclass(frozen=True, slots=True)
class Obstacle:
    """Something that will not work, and how to fix it. It `is_conditional` if the job might not get that far."""

    kind: ObstacleKind
    problem: str
    fix: str
    is_conditional: bool = False


@dataclass(frozen=True, slots=True)
class Conflict(Obstacle):
    """An obstacle that exists only if several jobs have it."""
