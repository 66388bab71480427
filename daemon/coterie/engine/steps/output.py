"""`type: output` steps, which set the outputs of a run."""

from typing import Any, ClassVar

from pydantic import BaseModel, ConfigDict, Field

from coterie.engine.model import Json
from coterie.engine.steps.executor import StepCall, StepExecutor


class OutputConfig(BaseModel):
    """The configuration of an `output` step."""

    model_config = ConfigDict(extra="forbid")

    values: dict[str, Any] = Field(description="The outputs of the run, by name. Values may contain templates.")


class OutputExecutor(StepExecutor[OutputConfig]):
    """Returns the step's `values`, which become outputs of the run."""

    config_model: ClassVar[type[BaseModel]] = OutputConfig

    async def execute(self, call: StepCall[OutputConfig]) -> Json:
        """Return the evaluated values."""
        return call.config.values
