"""Parse `on`: the events that trigger a workflow, their filters, and the declared inputs."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal, cast

from coterie_protocols.workflow.diagnostics import Diagnostics
from coterie_protocols.workflow.events.filter_pattern import validate_pattern
from coterie_protocols.workflow.model import InputSpec, Interface, Trigger
from coterie_protocols.workflow.planning.inputs import validate_input
from coterie_protocols.workflow.syntax.file_shapes import EXCLUSIVE_FILTERS, FILTERS
from coterie_protocols.workflow.syntax.node_values import (
    get_fields,
    get_items,
    read_flag,
    read_literal,
    read_literals,
    read_template,
)
from coterie_protocols.workflow.syntax.yaml_nodes import Mapping as MappingNode
from coterie_protocols.workflow.syntax.yaml_nodes import Node, Scalar

InputType = Literal["string", "boolean", "choice", "number", "environment"]
INPUT_TYPES: Final = frozenset({"string", "boolean", "choice", "number", "environment"})
INPUTS_MAX: Final = 25
PATTERN_FILTERS: Final = frozenset({"branches", "branches-ignore", "tags", "tags-ignore", "paths", "paths-ignore"})


@dataclass(frozen=True, slots=True)
class TriggerConfig:
    """The parsed `on` section. `inputs` belong to `workflow_dispatch`, and `interface` to `workflow_call`."""

    triggers: tuple[Trigger, ...]
    inputs: Mapping[str, InputSpec]
    interface: Interface


def read_triggers(diagnostics: Diagnostics, node: Node) -> TriggerConfig:
    """Read the `on` section, keeping the events in file order."""
    if not isinstance(node, MappingNode):
        names = dict.fromkeys(read_literal(item) for item in get_items(node))
        return TriggerConfig(tuple(Trigger(name) for name in names), {}, Interface())
    nodes = get_fields(node)
    triggers = tuple(_read_trigger(diagnostics, name, child) for name, child in nodes.items())
    dispatch = get_fields(get_fields(nodes.get("workflow_dispatch")).get("inputs"))
    if len(dispatch) > INPUTS_MAX:
        diagnostics.error(node, f"there are {len(dispatch)} inputs; the limit is {INPUTS_MAX}")
    return TriggerConfig(
        triggers,
        {name: _read_input(diagnostics, name, child) for name, child in dispatch.items()},
        _read_interface(diagnostics, get_fields(nodes.get("workflow_call"))),
    )


def _read_trigger(diagnostics: Diagnostics, event: str, node: Node) -> Trigger:
    if event == "schedule":
        return _read_schedule(diagnostics, [get_fields(item) for item in get_items(node)])
    nodes = get_fields(node)
    for name in PATTERN_FILTERS & nodes.keys():
        for item in get_items(nodes[name]):
            if problem := validate_pattern(read_literal(item)):
                diagnostics.warning(item, problem)
    filter_nodes = {key: child for key, child in nodes.items() if key in FILTERS and not _is_null(child)}
    filters: dict[str, Any] = {key.replace("-", "_"): read_literals(child) for key, child in filter_nodes.items()}
    return Trigger(event, **filters)


def _read_schedule(diagnostics: Diagnostics, rules: Sequence[Mapping[str, Node]]) -> Trigger:
    from coterie_protocols.scheduling.triggers.cron import (  # imported lazily: time zones are slow to load
        CRON_ALIASES,
        GITHUB_MINUTES_MIN,
        UTC_ZONE,
        check_schedule,
        is_too_frequent,
    )

    schedules: list[tuple[str, str]] = []
    for rule in rules:
        cron, zone = read_literal(rule["cron"]), read_literal(rule["timezone"]) if "timezone" in rule else UTC_ZONE
        if fields := CRON_ALIASES.get(cron):
            diagnostics.warning(rule["cron"], f"GitHub rejects {cron}. Here, `github.event.schedule` is '{fields}'")
            cron = fields
        if problem := check_schedule(cron, zone):
            diagnostics.error(rule["cron"], problem)
        elif is_too_frequent(cron):
            diagnostics.warning(rule["cron"], f"GitHub runs schedules at most every {GITHUB_MINUTES_MIN} minutes")
        schedules.append((cron, zone))
    return Trigger("schedule", schedules=tuple(schedules))


def check_filters(diagnostics: Diagnostics, on: Node) -> None:
    """Report mutually exclusive filters. GitHub accepts such a file but never runs it."""
    for event in get_fields(on).values():
        nodes = {name: child for name, child in get_fields(event).items() if not _is_null(child)}
        for include_key, ignore_key in EXCLUSIVE_FILTERS:
            if include_key in nodes and ignore_key in nodes:
                diagnostics.error(
                    nodes[ignore_key],
                    f"you may only define one of `{include_key}` and `{ignore_key}` for a single event",
                )


def _is_null(node: Node) -> bool:
    return isinstance(node, Scalar) and node.value is None


def _read_interface(diagnostics: Diagnostics, nodes: Mapping[str, Node]) -> Interface:
    return Interface(
        inputs={name: _read_input(diagnostics, name, child) for name, child in get_fields(nodes.get("inputs")).items()},
        secrets={name: _is_required(get_fields(child)) for name, child in get_fields(nodes.get("secrets")).items()},
        outputs={
            name: read_template(get_fields(child)["value"]) for name, child in get_fields(nodes.get("outputs")).items()
        },
    )


def _is_required(nodes: Mapping[str, Node]) -> bool:
    return "required" in nodes and read_flag(nodes["required"]) is True


def _read_input(diagnostics: Diagnostics, name: str, node: Node) -> InputSpec:
    nodes = get_fields(node)
    default = nodes.get("default")
    spec = InputSpec(
        type=cast(InputType, read_literal(nodes["type"])) if "type" in nodes else "string",
        required=_is_required(nodes),
        default=read_template(default) if isinstance(default, Scalar) and default.value is not None else None,
        options=read_literals(nodes["options"]) if "options" in nodes else (),
        description=read_literal(nodes["description"]) if "description" in nodes else "",
    )
    if spec.type == "choice" and not spec.options:
        diagnostics.error(node, f"the input '{name}' has type choice but no options")
    elif spec.default is not None and "${{" not in spec.default:
        problem = validate_input(name, spec, spec.default)
        if problem:
            diagnostics.error(node, problem)
    return spec
