"""Steps that run another step for each item of a list: `type: map`."""

from collections.abc import Iterable, Mapping
from typing import Annotated, Any, ClassVar, Final, cast

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field

from coterie.engine.failures import ValidationFailure
from coterie.engine.functions.values import entries_of, is_marked, restored
from coterie.engine.model import Json, StepSpec
from coterie.engine.planning.spec_document import CHILD, nested_step
from coterie.engine.steps.executor import Expand, StepCall, StepExecutor
from coterie_protocols.errors import InvalidWorkflow

ITEMS_MAX: Final = 100_000
NESTED_MAX: Final = 5
"""The depth to which maps may stand in each other."""

_CHILD_PREFIX: Final = f"step '{CHILD}': "


class Unlisted:
    """A value of a function in another process that only another one can go through: a range, an array."""

    def __init__(self, document: Json) -> None:
        self.document = document


def _listed(value: Any) -> Any:
    """The entries of what is no list, but can be gone through."""
    if is_marked(value):
        entries = entries_of(value)
        return [Unlisted(value)] if entries is None else entries
    return value if isinstance(value, str | bytes | Mapping) or not isinstance(value, Iterable) else list(value)


class MapConfig(BaseModel):
    """The configuration of a `map` step."""

    model_config = ConfigDict(extra="forbid")

    items: Annotated[list[Any], BeforeValidator(_listed)] = Field(
        description="One child is run for each; `${{ item }}` and `${{ index }}` in the step."
    )
    step: dict[str, Any] = Field(description="The step that is run, without needs of its own.")
    max_parallel: int = Field(0, ge=0, description="How many children run at a time; 0 is up to the engine.")
    items_max: int = Field(ITEMS_MAX, ge=1, le=ITEMS_MAX, description="More items than this are refused.")


class MapExecutor(StepExecutor[MapConfig]):
    """Says what its children work on. The step's result is the list of theirs, in the order of the items."""

    config_model: ClassVar[type[BaseModel]] = MapConfig
    raw_fields: ClassVar[frozenset[str]] = frozenset({"step"})

    async def execute(self, call: StepCall[MapConfig]) -> Expand:
        """The items. Raises ValidationFailure for too many."""
        items, items_max = call.config.items, call.config.items_max
        match items:
            case [Unlisted() as unlisted]:
                items = await self._entries(unlisted.document, call)
        if len(items) > items_max:
            raise ValidationFailure(f"there are {len(items)} items; the limit is {items_max} (items_max)")
        written = call.step.config["items"]
        if self.services.resources.settings.isolate_functions or not isinstance(written, list):
            return Expand(items)  # other processes make values of them; or a step returned them
        pairs = zip(written, items, strict=True)
        return Expand([item if isinstance(text, str) else restored(item) for text, item in pairs])

    async def _entries(self, document: Json, call: StepCall[MapConfig]) -> list[Json]:
        """Has a process for functions make a list. Raises what that raises: TypeError for what has no entries."""
        from coterie.engine.functions.worker_pool import FunctionWorkers, WorkerCall
        from coterie.sandbox.spawner import Spawner

        resources = self.services.resources
        spawner, workers = await resources.get(Spawner), await resources.get(FunctionWorkers)
        make_list = WorkerCall("builtins:list", {"items": document}, call.context, args=[{"$result": "items"}])
        return cast("list[Json]", await workers.call(spawner, make_list, call.log))

    @classmethod
    def problems(cls, step: StepSpec, config: BaseModel) -> list[str]:
        """The problems of the step for each item."""
        assert isinstance(config, MapConfig)
        from coterie.engine.steps.factory import StepExecutorFactory

        if _depth(config.step) > NESTED_MAX:
            return [f"maps stand in each other more than {NESTED_MAX} deep"]
        try:
            child = nested_step(config.step)
        except InvalidWorkflow as error:
            return [f"its step: {line.removeprefix(_CHILD_PREFIX)}" for line in error.message.splitlines()]
        if child.needs:
            return ["its step: 'needs' has no place there: give the map step the needs"]
        return [f"its step: {problem.message}" for problem in StepExecutorFactory.problems(child)]


def _depth(step: Mapping[str, Json]) -> int:
    depth = 0
    inner: Json = step
    while isinstance(inner, Mapping) and depth <= NESTED_MAX:
        config = cast(Mapping[str, Json], inner).get("config")
        inner = cast(Mapping[str, Json], config).get("step") if isinstance(config, Mapping) else None
        depth += 1
    return depth
