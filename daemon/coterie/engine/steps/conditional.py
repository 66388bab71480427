"""`type: conditional` steps, which choose a branch."""

from typing import Annotated, ClassVar, Final

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, field_validator, model_validator

from coterie.engine.failures import ConfigurationFailure
from coterie.engine.steps.executor import Chosen, StepCall, StepExecutor
from coterie.engine.templates import build_contexts, evaluate_condition, find_condition_problem
from coterie_protocols.workflow.expressions import ExpressionError, to_boolean

BRANCHES_MAX: Final = 100
NO_BRANCH: Final = ""
"""The result if no condition is true and there is no default branch. The steps of all branches are skipped."""


def _stringify_bool(value: object) -> object:
    """Convert a boolean to an expression string, since YAML parses `if: true` as a boolean."""
    return str(value).lower() if isinstance(value, bool) else value


class Branch(BaseModel):
    """A branch of a `conditional` step."""

    model_config = ConfigDict(extra="forbid")

    name: str = Field(min_length=1, description="The name of the branch.")
    if_: Annotated[str, BeforeValidator(_stringify_bool)] | None = Field(
        None, alias="if", description="The condition, as an expression. A branch without one is the default."
    )
    then: list[str] = Field(default_factory=list, description="The IDs of the steps that run if this branch is chosen.")

    @field_validator("if_")
    @classmethod
    def _validate_condition(cls, condition: str | None) -> str | None:
        problem = find_condition_problem(condition or "")
        if problem:
            raise ValueError(problem)
        return condition


class ConditionalConfig(BaseModel):
    """The configuration of a `conditional` step."""

    model_config = ConfigDict(extra="forbid")

    branches: list[Branch] = Field(
        min_length=1,
        max_length=BRANCHES_MAX,
        description="The branches, evaluated in order. The first whose condition is true is chosen.",
    )

    @model_validator(mode="after")
    def _validate_branches(self) -> "ConditionalConfig":
        names = [branch.name for branch in self.branches]
        if duplicates := sorted({name for name in names if names.count(name) > 1}):
            raise ValueError(f"duplicate branch name '{duplicates[0]}'")
        for branch in self.branches[:-1]:
            if branch.if_ is None:
                raise ValueError(f"branch '{branch.name}' has no 'if': only the last branch may be the default")
        return self


class ConditionalExecutor(StepExecutor[ConditionalConfig]):
    """Chooses the first branch whose condition is true. The step's result is the name of that branch."""

    config_model: ClassVar[type[BaseModel]] = ConditionalConfig
    raw_fields: ClassVar[frozenset[str]] = frozenset({"branches"})

    async def execute(self, call: StepCall[ConditionalConfig]) -> Chosen:
        """Return the chosen branch. Raise ConfigurationFailure if a condition cannot be evaluated."""
        expression_contexts = build_contexts(call.context, call.results)
        for branch in call.config.branches:
            try:
                chosen = branch.if_ is None or to_boolean(evaluate_condition(branch.if_, expression_contexts))
            except ExpressionError as error:
                raise ConfigurationFailure(f"branch '{branch.name}': {error.message}", detail="") from None
            if chosen:
                return Chosen(branch.name, branch.name)
        return Chosen(NO_BRANCH, NO_BRANCH)
