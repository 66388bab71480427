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
_JOB_STATUS_FUNCTIONS: Final[dict[str, Arity]] = {
    "always": (0, 0),
    "cancelled": (0, 0),
    "success": (0, ARGUMENTS_MAX),
    "failure": (0, ARGUMENTS_MAX),
}
_STEP_STATUS_FUNCTIONS: Final[dict[str, Arity]] = {
    "always": (0, 0),
    "cancelled": (0, 0),
    "success": (0, 0),
    "failure": (0, 0),
}
_RUN: Final = frozenset({"github", "inputs", "vars"})
_JOB: Final = _RUN | {"needs"}
_MATRIX_JOB: Final = _JOB | {"strategy", "matrix"}
_RUNNING_JOB: Final = _MATRIX_JOB | {"job", "runner", "env", "steps"}

NO_EXPRESSIONS: Final = ExpressionScope(frozenset())
"""The scope of locations where expressions are not allowed."""
RUN: Final = ExpressionScope(_RUN)
"""The scope of `run-name`, `concurrency` and input defaults: the contexts that exist before a run starts."""
CALL_OUTPUTS: Final = ExpressionScope(_RUN | {"jobs"})
WORKFLOW_ENV: Final = ExpressionScope(_RUN | {"secrets"})
JOB_IF: Final = ExpressionScope(_JOB, _JOB_STATUS_FUNCTIONS)
STRATEGY: Final = ExpressionScope(_JOB)
MATRIX_JOB: Final = ExpressionScope(_MATRIX_JOB)
"""The scope of a job's `name`, `runs-on`, `environment`, `concurrency`, `container`, `services`, limits and inputs."""
MATRIX_JOB_SECRETS: Final = ExpressionScope(_MATRIX_JOB | {"secrets"})
"""The scope of a job's `env` and of the secrets that it passes to a reusable workflow."""
CREDENTIALS: Final = ExpressionScope(_MATRIX_JOB | {"secrets", "env"})
JOB_DEFAULTS: Final = ExpressionScope(_MATRIX_JOB | {"env"})
JOB_OUTPUTS: Final = ExpressionScope(_RUNNING_JOB | {"secrets"})
ENVIRONMENT_URL: Final = ExpressionScope(_RUNNING_JOB)
STEP: Final = ExpressionScope(_RUNNING_JOB | {"secrets"}, _HASH_FILES)
STEP_IF: Final = ExpressionScope(_RUNNING_JOB, {**_STEP_STATUS_FUNCTIONS, **_HASH_FILES})

_ACTION: Final = frozenset({"github", "strategy", "matrix", "job", "runner"})
_ACTION_STEP: Final = _ACTION | {"inputs", "steps", "env"}

ACTION_DEFAULT: Final = ExpressionScope(_ACTION, _HASH_FILES)
"""The scope of the default value of an action input."""
ACTION_INPUTS: Final = ExpressionScope(frozenset({"inputs"}))
"""The scope of `args` and `env` in a container action."""
ACTION_OUTPUT: Final = ExpressionScope(_ACTION_STEP)
ACTION_STEP: Final = ExpressionScope(_ACTION_STEP, _HASH_FILES)
ACTION_STEP_IF: Final = ExpressionScope(_ACTION_STEP, {**_STEP_STATUS_FUNCTIONS, **_HASH_FILES})
