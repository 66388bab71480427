"""`type: workflow` steps, which run another workflow."""

from typing import Any, ClassVar

from pydantic import BaseModel, ConfigDict, Field, model_validator

from coterie.engine.failures import StepFailed
from coterie.engine.model import Json, StepSpec
from coterie.engine.steps.executor import StepCall, StepExecutor


class WorkflowConfig(BaseModel):
    """The configuration of a `workflow` step."""

    model_config = ConfigDict(extra="forbid")

    file: str | None = Field(None, description="The path of a workflow file, relative to the current file.")
    id: str | None = Field(None, min_length=1, description="The ID of a workflow that is registered with the engine.")
    document: dict[str, Any] | None = Field(
        None, description="An inline workflow document (schema coterie.workflow/1)."
    )
    inputs: dict[str, Any] = Field(default_factory=dict, description="The inputs of the workflow.")

    @model_validator(mode="after")
    def _validate_source(self) -> "WorkflowConfig":
        if sum(source is not None for source in (self.file, self.id, self.document)) != 1:
            raise ValueError("exactly one of 'file' and 'id' must be given")
        return self


class WorkflowExecutor(StepExecutor[WorkflowConfig]):
    """Runs another workflow as a child execution. The result has its ID, state and outputs."""

    config_model: ClassVar[type[BaseModel]] = WorkflowConfig
    waits: ClassVar[bool] = True
    raw_fields: ClassVar[frozenset[str]] = frozenset({"document"})

    async def execute(self, call: StepCall[WorkflowConfig]) -> Json:
        """Run the child execution and return its outcome.

        Raise a non-retryable StepFailed if the child does not complete, since a retry would reuse the same child.
        """
        config = call.config
        workflow = config.document if config.id is None else config.id
        outcome = await self.services.run_workflow(call, workflow, config.inputs)
        if outcome["state"] != "completed":
            raise StepFailed(
                f"child execution {outcome['id']} did not complete: {outcome['state']}", "validation", detail=""
            )
        return dict(outcome)

    @classmethod
    def problems(cls, step: StepSpec, config: BaseModel) -> list[str]:
        """Report a `file` that was not resolved when the parent workflow was loaded."""
        assert isinstance(config, WorkflowConfig)
        if config.file is None:
            return []
        return ["'file' can be used only in workflow files: refer to the workflow by 'id', or provide its 'document'"]
