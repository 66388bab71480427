"""The contexts and functions that are available to expressions at each location in a file.

Source: docs.github.com, "Contexts reference", the context availability table.
"""

from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.workflow.expressions.functions import ARGUMENTS_MAX
from coterie_protocols.workflow.expressions.parser import Arity


@dataclass(frozen=True, slots=True, eq=False)
class ExpressionScope:
    """The contexts and functions that are available at one location. Names are in lower case."""

    contexts: frozenset[str]
    functions: dict[str, Arity] = field(default_factory=dict[str, Arity])


_HASH_FILES: Final[dict[str, Arity]] = {"hashfiles": (1, ARGUMENTS_MAX)}
_STATUS_OF_JOBS: Final[dict[str, Arity]] = {
    "always": (0, 0),
    "cancelled": (0, 0),
    "success": (0, ARGUMENTS_MAX),
    "failure": (0, ARGUMENTS_MAX),
}
_STATUS_OF_STEPS: Final[dict[str, Arity]] = {
    "always": (0, 0),
    "cancelled": (0, 0),
    "success": (0, 0),
    "failure": (0, 0),
}
_RUN: Final = frozenset({"github", "inputs", "vars"})
_JOB: Final = _RUN | {"needs"}
_CELL: Final = _JOB | {"strategy", "matrix"}
_RUNNING: Final = _CELL | {"job", "runner", "env", "steps"}

NOWHERE: Final = ExpressionScope(frozenset())
"""The scope of locations where expressions are not allowed."""
RUN: Final = ExpressionScope(_RUN)
"""The scope of `run-name`, `concurrency` and input defaults: the contexts that exist before a run starts."""
CALL_OUTPUTS: Final = ExpressionScope(_RUN | {"jobs"})
WORKFLOW_ENV: Final = ExpressionScope(_RUN | {"secrets"})
JOB_IF: Final = ExpressionScope(_JOB, _STATUS_OF_JOBS)
STRATEGY: Final = ExpressionScope(_JOB)
CELL: Final = ExpressionScope(_CELL)
"""The scope of a job's `name`, `runs-on`, `environment`, `concurrency`, `container`, `services`, limits and inputs."""
CELL_SECRETS: Final = ExpressionScope(_CELL | {"secrets"})
"""The scope of a job's `env` and of the secrets that it passes to a reusable workflow."""
CREDENTIALS: Final = ExpressionScope(_CELL | {"secrets", "env"})
JOB_DEFAULTS: Final = ExpressionScope(_CELL | {"env"})
JOB_OUTPUTS: Final = ExpressionScope(_RUNNING | {"secrets"})
ENVIRONMENT_URL: Final = ExpressionScope(_RUNNING)
STEP: Final = ExpressionScope(_RUNNING | {"secrets"}, _HASH_FILES)
STEP_IF: Final = ExpressionScope(_RUNNING, {**_STATUS_OF_STEPS, **_HASH_FILES})

_ACTION: Final = frozenset({"github", "strategy", "matrix", "job", "runner"})
_ACTION_STEP: Final = _ACTION | {"inputs", "steps", "env"}

ACTION_DEFAULT: Final = ExpressionScope(_ACTION, _HASH_FILES)
"""The scope of the default value of an action input."""
ACTION_INPUTS: Final = ExpressionScope(frozenset({"inputs"}))
"""The scope of `args` and `env` in a container action."""
ACTION_OUTPUT: Final = ExpressionScope(_ACTION_STEP)
ACTION_STEP: Final = ExpressionScope(_ACTION_STEP, _HASH_FILES)
ACTION_STEP_IF: Final = ExpressionScope(_ACTION_STEP, {**_STATUS_OF_STEPS, **_HASH_FILES})
