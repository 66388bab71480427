"""Parse `action.yml`, which declares the inputs and outputs of an action and how to run it.

Sources: docs.github.com, "Metadata syntax for GitHub Actions"; actions/runner, ActionManifestManager.cs.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.workflow.diagnostics import Diagnostics, UnplannableWorkflow
from coterie_protocols.workflow.model import Step
from coterie_protocols.workflow.syntax import availability as scopes
from coterie_protocols.workflow.syntax.checker import check
from coterie_protocols.workflow.syntax.node_values import (
    get_fields,
    read_literal,
    read_optional_template,
    read_template,
    read_template_list,
    read_template_map,
)
from coterie_protocols.workflow.syntax.node_values import read_condition as read_if_condition
from coterie_protocols.workflow.syntax.shapes import (
    ANYTHING,
    BOOLEAN,
    NON_EMPTY,
    TEXT,
    Shape,
    condition,
    list_of,
    map_of,
    record,
)
from coterie_protocols.workflow.syntax.steps import read_steps
from coterie_protocols.workflow.syntax.yaml_nodes import Node
from coterie_protocols.workflow.syntax.yaml_reader import read_yaml_untrusted


@dataclass(frozen=True, slots=True)
class ActionInput:
    """An action input. `default` is a template, and `deprecated` is the warning shown when the input is set."""

    default: str = ""
    deprecated: str = ""


NODE_MIN: Final = 20
"""The oldest Node.js version that GitHub provides, and the fallback for actions that specify an older version."""


@dataclass(frozen=True, slots=True)
class Composite:
    """A composite action."""

    steps: tuple[Step, ...]


@dataclass(frozen=True, slots=True)
class JavaScript:
    """A JavaScript action: its scripts, relative to the action's directory, and the conditions of `pre` and `post`.

    `node` is the major Node.js version that GitHub runs it with.
    """

    main: str
    pre: str | None = None
    post: str | None = None
    pre_if: str = "always()"
    post_if: str = "always()"
    node: int = NODE_MIN


@dataclass(frozen=True, slots=True)
class Docker:
    """A container action. `image` is a Dockerfile relative to the action's directory, or `docker://IMAGE`.

    `args` and `env` are templates that can use the action's inputs.
    """

    image: str
    args: tuple[str, ...] = ()
    env: Mapping[str, str] = field(default_factory=dict[str, str])
    entrypoint: str | None = None
    pre: str | None = None
    post: str | None = None
    pre_if: str = "always()"
    post_if: str = "always()"


ActionRuns = Composite | JavaScript | Docker


@dataclass(frozen=True, slots=True)
class ActionFile:
    """A parsed action file. In a composite action, `outputs` are templates that can use the `steps` context."""

    runs: ActionRuns
    inputs: Mapping[str, ActionInput] = field(default_factory=dict[str, ActionInput])
    outputs: Mapping[str, str] = field(default_factory=dict[str, str])


_NODE_RUNTIMES: Final = ("node12", "node16", "node20", "node24")

_COMMON_STEP_KEYS: Final = {
    "id": NON_EMPTY,
    "name": TEXT.with_scope(scopes.ACTION_STEP),
    "if": condition(scopes.ACTION_STEP_IF),
    "env": map_of(TEXT).with_scope(scopes.ACTION_STEP),
    "continue-on-error": BOOLEAN.with_scope(scopes.ACTION_STEP),
}
_RUN_STEP_KEYS: Final = {name: TEXT.with_scope(scopes.ACTION_STEP) for name in ("run", "shell", "working-directory")}
_USES_STEP_KEYS: Final = {"uses": NON_EMPTY, "with": map_of(TEXT).with_scope(scopes.ACTION_STEP)}
_STEP: Final = record({**_COMMON_STEP_KEYS, **_RUN_STEP_KEYS}, required=["run", "shell"]) | record(
    {**_COMMON_STEP_KEYS, **_USES_STEP_KEYS}, required=["uses"]
)

_PRE_POST_CONDITION: Final = condition(scopes.ACTION_STEP_IF)
_JAVASCRIPT: Final = {
    **dict.fromkeys(("using", "main", "pre", "post"), NON_EMPTY),
    "pre-if": _PRE_POST_CONDITION,
    "post-if": _PRE_POST_CONDITION,
}
_DOCKER: Final = {
    **dict.fromkeys(("using", "image", "entrypoint", "pre-entrypoint", "post-entrypoint"), NON_EMPTY),
    "args": list_of(TEXT).with_scope(scopes.ACTION_INPUTS),
    "env": map_of(TEXT).with_scope(scopes.ACTION_INPUTS),
    "pre-if": _PRE_POST_CONDITION,
    "post-if": _PRE_POST_CONDITION,
}
_RUNS: Final = {
    "composite": record({"using": NON_EMPTY, "steps": list_of(_STEP)}, required=["steps"]),
    "docker": record(_DOCKER, required=["image"]),
    **{node: record(_JAVASCRIPT, required=["main"]) for node in _NODE_RUNTIMES},
}
_INPUT: Final = record({"default": TEXT.with_scope(scopes.ACTION_DEFAULT)}, others=ANYTHING)
_OUTPUT: Final = record({"description": TEXT, "value": TEXT.with_scope(scopes.ACTION_OUTPUT)})


def _build_action_shape(runs: Shape) -> Shape:
    keys = {"name": TEXT, "description": TEXT, "inputs": map_of(_INPUT), "outputs": map_of(_OUTPUT), "runs": runs}
    return record(keys, required=["runs"], others=ANYTHING)


_SHAPES: Final = {using: _build_action_shape(runs) for using, runs in _RUNS.items()}
_UNKNOWN_RUNTIME_SHAPE: Final = _build_action_shape(record({"using": NON_EMPTY}, required=["using"], others=ANYTHING))


def read_action_untrusted(file: str, source: str | bytes) -> ActionFile:
    """Parse an action file. Raise UnplannableWorkflow with all of the file's errors.

    `file` is the file name that the error messages show.
    """
    root, problems = read_yaml_untrusted(source)
    diagnostics = Diagnostics(source if isinstance(source, str) else source.decode("utf-8", "replace"))
    for problem in problems:
        diagnostics.add(problem)
    using = _read_using(diagnostics, root) if root is not None else ""
    if root is not None:
        check(diagnostics, root, _SHAPES.get(using, _UNKNOWN_RUNTIME_SHAPE))
    action = None if root is None or diagnostics.failed else _build_action(diagnostics, root, using)
    if action is None or diagnostics.failed:
        raise UnplannableWorkflow(file, diagnostics.problems)
    return action


def _read_using(diagnostics: Diagnostics, root: Node) -> str:
    """Return `runs.using` in lower case. Report an error and return an empty string if it is not supported."""
    node = get_fields(get_fields(root).get("runs")).get("using")
    if node is None:
        return ""
    using = read_optional_template(node) or ""
    if using.lower() in _RUNS:
        return using.lower()
    supported = ", ".join(f"'{name}'" for name in _RUNS)
    diagnostics.error(node, f"'using: {using}' is not supported, use one of {supported} instead.")
    return ""


def _build_action(diagnostics: Diagnostics, root: Node, using: str) -> ActionFile:
    nodes = get_fields(root)
    outputs = {name: get_fields(output).get("value") for name, output in get_fields(nodes.get("outputs")).items()}
    return ActionFile(
        runs=_read_runs(diagnostics, get_fields(nodes["runs"]), using),
        inputs={name: _read_input(get_fields(node)) for name, node in get_fields(nodes.get("inputs")).items()},
        outputs={name: read_template(value) for name, value in outputs.items() if value is not None},
    )


def _read_input(nodes: Mapping[str, Node]) -> ActionInput:
    return ActionInput(
        read_optional_template(nodes.get("default")) or "",
        read_optional_template(nodes.get("deprecationMessage")) or "",
    )


def _read_runs(diagnostics: Diagnostics, nodes: Mapping[str, Node], using: str) -> ActionRuns:
    pre_if, post_if = (
        (name in nodes and read_if_condition(nodes[name])) or "always()" for name in ("pre-if", "post-if")
    )
    if using == "composite":
        return Composite(read_steps(diagnostics, nodes["steps"]))
    if using == "docker":
        return Docker(
            image=read_literal(nodes["image"]),
            args=read_template_list(nodes["args"]) if "args" in nodes else (),
            env=read_template_map(nodes["env"]) if "env" in nodes else {},
            entrypoint=read_optional_template(nodes.get("entrypoint")),
            pre=read_optional_template(nodes.get("pre-entrypoint")),
            post=read_optional_template(nodes.get("post-entrypoint")),
            pre_if=pre_if,
            post_if=post_if,
        )
    return JavaScript(
        main=read_literal(nodes["main"]),
        pre=read_optional_template(nodes.get("pre")),
        post=read_optional_template(nodes.get("post")),
        pre_if=pre_if,
        post_if=post_if,
        node=max(NODE_MIN, int(using.removeprefix("node"))),
    )
