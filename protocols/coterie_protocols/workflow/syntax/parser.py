"""Parse a workflow file, including its jobs and their containers, into the data model."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from coterie_protocols.workflow.diagnostics import Diagnostics
from coterie_protocols.workflow.expressions.template import INSERT_KEY, OPEN
from coterie_protocols.workflow.model import (
    Call,
    Container,
    Defaults,
    Expr,
    InputSpec,
    Interface,
    Position,
    Step,
    Trigger,
)
from coterie_protocols.workflow.syntax.checker import check
from coterie_protocols.workflow.syntax.file_shapes import WORKFLOW
from coterie_protocols.workflow.syntax.node_values import (
    Readers,
    get_fields,
    get_items,
    has_expression,
    read_condition,
    read_flag,
    read_literal,
    read_model_fields,
    read_number,
    read_optional_template,
    read_template,
    read_template_list,
    read_template_map,
)
from coterie_protocols.workflow.syntax.steps import read_steps, validate_id
from coterie_protocols.workflow.syntax.triggers import read_triggers
from coterie_protocols.workflow.syntax.yaml_nodes import Mapping as MappingNode
from coterie_protocols.workflow.syntax.yaml_nodes import MappingEntry, Node, Scalar, Sequence
from coterie_protocols.workflow.syntax.yaml_reader import DEPTH_MAX, read_yaml_untrusted
from coterie_protocols.workflow.syntax.yaml_text import offset_to_position

NO_DEFAULTS: Final = Defaults()
_NOT_UTF_8: Final = "the file is not valid UTF-8, so this character was lost; save the file as UTF-8"

_CONTAINER_READERS: Final[Readers] = {
    "image": ("image", read_template),
    "env": ("env", read_template_map),
    "ports": ("ports", read_template_list),
    "volumes": ("volumes", read_template_list),
    "options": ("options", read_template),
    "entrypoint": ("entrypoint", read_template),
    "command": ("command", read_template),
}
_CREDENTIALS_READERS: Final[Readers] = {
    "username": ("username", read_template),
    "password": ("password", read_template),
}

_GROUP_OWNERS: Final = frozenset({"org", "organization", "ent", "enterprise"})

Fields = Mapping[str, Node]

_DEFAULTS_READERS: Final[Readers] = {
    "shell": ("shell", read_template),
    "working-directory": ("working_directory", read_template),
}
_NONSTANDARD_CALL_PATH: Final = re.compile(r"[.$]/(?!\.(?:github|gitea|forgejo)/workflows/[^/]+$)")
"""Matches a local workflow reference that is outside the standard workflow directories."""


@dataclass(frozen=True, slots=True)
class Need:
    """One entry of `needs`."""

    job: str
    position: Position


@dataclass(frozen=True, slots=True)
class JobFile:
    """A parsed job. `nodes` holds the YAML node of each key, for later evaluation and for error positions."""

    key: str
    position: Position
    nodes: Mapping[str, Node]
    needs: tuple[Need, ...] = ()
    steps: tuple[Step, ...] = ()
    defaults: Defaults = NO_DEFAULTS
    name: str | None = None
    if_: str | None = None
    env: Mapping[str, str] = field(default_factory=dict[str, str])
    outputs: Mapping[str, str] = field(default_factory=dict[str, str])
    timeout_minutes: float | Expr | None = None
    continue_on_error: bool | Expr = False
    environment: str | None = None
    container: Container | None = None
    services: Mapping[str, Container] = field(default_factory=dict[str, Container])
    call: Call | None = None
    environment_url: str | None = None
    is_deployment: bool = True


@dataclass(frozen=True, slots=True)
class WorkflowFile:
    """A parsed workflow. `nodes` holds the YAML node of each key, and `inputs` belong to `workflow_dispatch`."""

    nodes: Mapping[str, Node]
    triggers: tuple[Trigger, ...]
    inputs: Mapping[str, InputSpec]
    interface: Interface
    jobs: tuple[JobFile, ...]
    name: str | None = None
    run_name: str | None = None
    env: Mapping[str, str] = field(default_factory=dict[str, str])
    defaults: Defaults = NO_DEFAULTS


def parse_workflow_untrusted(
    source: str | bytes, depth_max: int = DEPTH_MAX
) -> tuple[WorkflowFile | None, Diagnostics]:
    """Parse a workflow file. Return the workflow, or None if it does not match the schema, and its diagnostics.

    This function does not raise for any input. The planner later adds more problems to the diagnostics.
    """
    text = source if isinstance(source, str) else source.decode("utf-8", "replace")
    root, problems = read_yaml_untrusted(text, depth_max)
    diagnostics = Diagnostics(text)
    for problem in problems:
        diagnostics.add(problem)
    if root is not None:
        if "\ufffd" in text:
            diagnostics.warning(offset_to_position(text, text.index("\ufffd")), _NOT_UTF_8)
        check(diagnostics, root, WORKFLOW)
    return (None if root is None or diagnostics.failed else _read_workflow(diagnostics, root)), diagnostics


def _read_workflow(diagnostics: Diagnostics, root: Node) -> WorkflowFile:
    nodes = get_fields(root)
    trigger_config = read_triggers(diagnostics, nodes["on"])
    return WorkflowFile(
        nodes=nodes,
        triggers=trigger_config.triggers,
        inputs=trigger_config.inputs,
        interface=trigger_config.interface,
        jobs=read_jobs(diagnostics, nodes["jobs"]),
        **read_model_fields(nodes, _WORKFLOW_READERS),
    )


def read_jobs(diagnostics: Diagnostics, node: Node) -> tuple[JobFile, ...]:
    """Return the jobs in file order."""
    assert isinstance(node, MappingNode)
    return tuple(_read_job(diagnostics, entry) for entry in node.entries)


def _read_job(diagnostics: Diagnostics, entry: MappingEntry) -> JobFile:
    key, nodes = read_literal(entry.key), get_fields(entry.value)
    problem = validate_id(key)
    if problem:
        diagnostics.error(entry.key, problem)
    if "steps" not in nodes and "uses" not in nodes:
        diagnostics.warning(entry.key, f"job '{key}' has no steps")
    if "strategy" in nodes:
        _check_vectors(diagnostics, get_fields(nodes["strategy"]).get("matrix"))
    _check_group(diagnostics, get_fields(nodes.get("runs-on")).get("group"))
    arguments = read_model_fields(nodes, _JOB_READERS)
    arguments |= read_model_fields(get_fields(nodes.get("environment")), _ENVIRONMENT_READERS)
    if "container" in nodes:
        arguments["container"] = read_container(diagnostics, nodes["container"])
    if "services" in nodes:
        arguments["services"] = read_services(diagnostics, nodes["services"])
    if "steps" in nodes:
        arguments["steps"] = read_steps(diagnostics, nodes["steps"])
    if "uses" in nodes:
        arguments["call"] = _read_call(nodes)
        if _NONSTANDARD_CALL_PATH.match(arguments["call"].uses):
            diagnostics.warning(
                nodes["uses"], "GitHub rejects this call: reusable workflows must be in .github/workflows"
            )
    return JobFile(key=key, position=entry.key.position, nodes=nodes, **arguments)


def _check_vectors(diagnostics: Diagnostics, matrix: Node | None) -> None:
    for name, vector in get_fields(matrix).items():
        if isinstance(vector, Sequence) and not vector.items and name not in ("include", "exclude"):
            diagnostics.error(vector, f"Matrix vector '{name}' does not contain any values")


def _check_group(diagnostics: Diagnostics, node: Node | None) -> None:
    """Validate a runner group name, which can be prefixed with the type of its owner."""
    if node is None or OPEN in read_template(node):
        return
    group = read_template(node)
    owner, slash, name = group.partition("/")
    if slash and not name:
        diagnostics.error(node, f"Invalid runs-on group name '{group}'.")
    elif slash and ("/" in name or owner not in _GROUP_OWNERS):
        message = "Please use 'organization/' or 'enterprise/' prefix to target a single runner group."
        diagnostics.error(node, f"Invalid runs-on group name '{group}'. {message}")


def read_defaults(node: Node) -> Defaults:
    """Read the `defaults` of a workflow or job."""
    return Defaults(**read_model_fields(get_fields(get_fields(node).get("run")), _DEFAULTS_READERS))


def _read_environment(node: Node) -> str | None:
    return read_optional_template(get_fields(node).get("name") if isinstance(node, MappingNode) else node) or None


def _read_needs(node: Node) -> tuple[Need, ...]:
    return tuple(Need(read_literal(need), need.position) for need in get_items(node))


def _read_call(nodes: Fields) -> Call:
    secrets = nodes.get("secrets")
    inherits = isinstance(secrets, Scalar) and secrets.value == "inherit"
    return Call(
        uses=read_literal(nodes["uses"]),
        with_={name: _read_argument(node) for name, node in get_fields(nodes.get("with")).items()},
        secrets=None if inherits else read_template_map(secrets) if secrets else {},
    )


def _read_argument(node: Node) -> bool | float | str:
    value = node.value if isinstance(node, Scalar) else None
    return "" if value is None else value


def read_container(diagnostics: Diagnostics, node: Node) -> Container | None:
    """Read a container. Return None if it is specified as an empty string."""
    if not isinstance(node, MappingNode):
        return Container(read_template(node)) if read_template(node) else None
    nodes = get_fields(node)
    if "image" not in nodes and not has_expression(node):
        diagnostics.error(node, "Container image cannot be empty")
    credentials = read_model_fields(get_fields(nodes.get("credentials")), _CREDENTIALS_READERS)
    arguments: dict[str, Any] = {"image": "", **read_model_fields(nodes, _CONTAINER_READERS), **credentials}
    return Container(**arguments)


def read_services(diagnostics: Diagnostics, node: Node) -> dict[str, Container]:
    """Read the services by name. An expression that provides all services is stored under `${{ insert }}`."""
    if not isinstance(node, MappingNode):
        return {INSERT_KEY: Container(read_template(node))}
    containers = {name: read_container(diagnostics, service_node) for name, service_node in get_fields(node).items()}
    return {name: container for name, container in containers.items() if container is not None}


_JOB_READERS: Final[Readers] = {
    "needs": ("needs", _read_needs),
    "defaults": ("defaults", read_defaults),
    "name": ("name", read_template),
    "if": ("if_", read_condition),
    "env": ("env", read_template_map),
    "outputs": ("outputs", read_template_map),
    "timeout-minutes": ("timeout_minutes", read_number),
    "continue-on-error": ("continue_on_error", read_flag),
    "environment": ("environment", _read_environment),
}
_ENVIRONMENT_READERS: Final[Readers] = {
    "url": ("environment_url", read_template),
    "deployment": ("is_deployment", lambda node: read_flag(node) is not False),
}


_WORKFLOW_READERS: Final[Readers] = {
    "name": ("name", read_literal),
    "run-name": ("run_name", read_template),
    "env": ("env", read_template_map),
    "defaults": ("defaults", read_defaults),
}
