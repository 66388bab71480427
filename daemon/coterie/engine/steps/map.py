"""`type: map` steps, which run a nested step for each item of a list."""

from collections.abc import Iterable, Mapping
from typing import Annotated, Any, ClassVar, Final, cast

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field

from coterie.engine.failures import ValidationFailure
from coterie.engine.functions.values import decode_value, get_container_entries, is_marked
from coterie.engine.model import Json, StepSpec
from coterie.engine.planning.spec_document import CHILD, parse_nested_step
from coterie.engine.steps.executor import Expand, StepCall, StepExecutor
from coterie_protocols.errors import InvalidWorkflow

ITEMS_MAX: Final = 100_000
NESTED_MAX: Final = 5
"""Maximum nesting depth of map steps."""

_CHILD_PREFIX: Final = f"step '{CHILD}': "


class OpaqueIterable:
    """An encoded value, such as a range or an array, that came from a worker process and is iterable only there."""

    def __init__(self, document: Json) -> None:
        self.document = document


def _coerce_to_list(value: Any) -> Any:
    """Convert an iterable other than a string or mapping to a list."""
    if is_marked(value):
        entries = get_container_entries(value)
        return [OpaqueIterable(value)] if entries is None else entries
    return value if isinstance(value, str | bytes | Mapping) or not isinstance(value, Iterable) else list(value)


class MapConfig(BaseModel):
    """The configuration of a `map` step."""

    model_config = ConfigDict(extra="forbid")

    items: Annotated[list[Any], BeforeValidator(_coerce_to_list)] = Field(
        description="The items. The nested step runs once for each, and can use `${{ item }}` and `${{ index }}`."
    )
    step: dict[str, Any] = Field(description="The step to run for each item. It cannot have `needs`.")
    max_parallel: int = Field(
        0, ge=0, description="The maximum number of items processed at once. With 0, only the engine's limit applies."
    )
    items_max: int = Field(
        ITEMS_MAX, ge=1, le=ITEMS_MAX, description="The maximum number of items. The step fails if there are more."
    )
    discard: list[str] = Field(
        default_factory=list,
        description="Patterns, as in .gitignore, for files that items may leave behind with placement `job`.",
    )


class MapExecutor(StepExecutor[MapConfig]):
    """Expands into one child per item. The step's result is the list of the children's results, in item order."""

    config_model: ClassVar[type[BaseModel]] = MapConfig
    raw_fields: ClassVar[frozenset[str]] = frozenset({"step"})

    async def execute(self, call: StepCall[MapConfig]) -> Expand:
        """Return the items. Raise ValidationFailure if there are too many."""
        items, items_max = call.config.items, call.config.items_max
        match items:
            case [OpaqueIterable() as iterable]:
                items = await self._list_in_worker(iterable.document, call)
        if len(items) > items_max:
            raise ValidationFailure(f"there are {len(items)} items; the limit is {items_max} (items_max)")
        configured_items = call.step.config["items"]
        if self.services.resources.settings.isolate_functions or not isinstance(configured_items, list):
            return Expand(items)  # worker processes decode the items, or they came from another step
        pairs = zip(configured_items, items, strict=True)
        return Expand([item if isinstance(configured, str) else decode_value(item) for configured, item in pairs])

    async def _list_in_worker(self, document: Json, call: StepCall[MapConfig]) -> list[Json]:
        """Convert a value to a list in a worker process. Errors propagate, such as TypeError for a non-iterable."""
        from coterie.engine.functions.worker_pool import FunctionWorkerPool, WorkerCall
        from coterie.sandbox.spawner import Spawner

        resources = self.services.resources
        spawner, workers = await resources.get(Spawner), await resources.get(FunctionWorkerPool)
        make_list = WorkerCall("builtins:list", {"items": document}, call.context, args=[{"$result": "items"}])
        return cast("list[Json]", await workers.call(spawner, make_list, call.log))

    @classmethod
    def problems(cls, step: StepSpec, config: BaseModel) -> list[str]:
        """Return the problems of the nested step."""
        assert isinstance(config, MapConfig)
        from coterie.engine.steps.factory import StepExecutorFactory

        if _measure_depth(config.step) > NESTED_MAX:
            return [f"map steps are nested more than {NESTED_MAX} levels deep"]
        try:
            child = parse_nested_step(config.step)
        except InvalidWorkflow as error:
            return [f"nested step: {line.removeprefix(_CHILD_PREFIX)}" for line in error.message.splitlines()]
        nested = step.config.get("step")
        if step.state or (isinstance(nested, Mapping) and nested.get("state")):
            return ["the items of a map cannot write a state; return their results to a later task that has it"]
        if step.rate or step.host_rate or step.batch_size:
            return ["'rate', 'host_rate' and 'batch_size' apply to the items; set them on the nested step instead"]
        if child.needs:
            return ["nested step: 'needs' is not allowed; set it on the map step instead"]
        return [f"nested step: {problem.message}" for problem in StepExecutorFactory.problems(child)]


def _measure_depth(step: Mapping[str, Json]) -> int:
    depth = 0
    inner: Json = step
    while isinstance(inner, Mapping) and depth <= NESTED_MAX:
        config = cast(Mapping[str, Json], inner).get("config")
        inner = cast(Mapping[str, Json], config).get("step") if isinstance(config, Mapping) else None
        depth += 1
    return depth
