"""Parse `action.yml`, which declares the inputs and outputs of an action and how to run it.

Sources: docs.github.com, "Metadata syntax for GitHub Actions"; actions/runner, ActionManifestManager.cs.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.workflow import availability as scopes
from coterie_protocols.workflow.checker import check
from coterie_protocols.workflow.diagnostics import Diagnostics, UnplannableWorkflow
from coterie_protocols.workflow.model import Step
from coterie_protocols.workflow.node_values import condition as read_if_condition
from coterie_protocols.workflow.node_values import fields, literal, optional, template, templates, texts
from coterie_protocols.workflow.shapes import (
    ANYTHING,
    BOOLEAN,
    FILLED,
    TEXT,
    Shape,
    condition,
    listed,
    record,
    table,
)
from coterie_protocols.workflow.steps import read_steps
from coterie_protocols.workflow.yaml_nodes import Node
from coterie_protocols.workflow.yaml_reader import read_yaml_untrusted


@dataclass(frozen=True, slots=True)
class ActionInput:
    """An action input. `default` is a template, and `deprecated` is the warning shown when the input is set."""

    default: str = ""
    deprecated: str = ""


NODE_MIN: Final = 20
"""The oldest Node.js version that GitHub provides. Actions that specify an older version run on this one."""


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


_NODES: Final = ("node12", "node16", "node20", "node24")

_ANY_STEP: Final = {
    "id": FILLED,
    "name": TEXT.within(scopes.ACTION_STEP),
    "if": condition(scopes.ACTION_STEP_IF),
    "env": table(TEXT).within(scopes.ACTION_STEP),
    "continue-on-error": BOOLEAN.within(scopes.ACTION_STEP),
}
_SCRIPT: Final = {name: TEXT.within(scopes.ACTION_STEP) for name in ("run", "shell", "working-directory")}
_USE: Final = {"uses": FILLED, "with": table(TEXT).within(scopes.ACTION_STEP)}
_STEP: Final = record({**_ANY_STEP, **_SCRIPT}, required=["run", "shell"]) | record(
    {**_ANY_STEP, **_USE}, required=["uses"]
)

_AROUND: Final = condition(scopes.ACTION_STEP_IF)
_JAVASCRIPT: Final = {
    **dict.fromkeys(("using", "main", "pre", "post"), FILLED),
    "pre-if": _AROUND,
    "post-if": _AROUND,
}
_DOCKER: Final = {
    **dict.fromkeys(("using", "image", "entrypoint", "pre-entrypoint", "post-entrypoint"), FILLED),
    "args": listed(TEXT).within(scopes.ACTION_INPUTS),
    "env": table(TEXT).within(scopes.ACTION_INPUTS),
    "pre-if": _AROUND,
    "post-if": _AROUND,
}
_RUNS: Final = {
    "composite": record({"using": FILLED, "steps": listed(_STEP)}, required=["steps"]),
    "docker": record(_DOCKER, required=["image"]),
    **{node: record(_JAVASCRIPT, required=["main"]) for node in _NODES},
}
_INPUT: Final = record({"default": TEXT.within(scopes.ACTION_DEFAULT)}, others=ANYTHING)
_OUTPUT: Final = record({"description": TEXT, "value": TEXT.within(scopes.ACTION_OUTPUT)})


def _action(runs: Shape) -> Shape:
    keys = {"name": TEXT, "description": TEXT, "inputs": table(_INPUT), "outputs": table(_OUTPUT), "runs": runs}
    return record(keys, required=["runs"], others=ANYTHING)


_SHAPES: Final = {using: _action(runs) for using, runs in _RUNS.items()}
_UNKNOWN: Final = _action(record({"using": FILLED}, required=["using"], others=ANYTHING))


def read_action_untrusted(file: str, source: str | bytes) -> ActionFile:
    """Parse an action file. Raise UnplannableWorkflow with all of its errors; `file` is the name used in them."""
    root, problems = read_yaml_untrusted(source)
    diagnostics = Diagnostics(source if isinstance(source, str) else source.decode("utf-8", "replace"))
    for problem in problems:
        diagnostics.add(problem)
    using = _using(diagnostics, root) if root is not None else ""
    if root is not None:
        check(diagnostics, root, _SHAPES.get(using, _UNKNOWN))
    action = None if root is None or diagnostics.failed else _taken(diagnostics, root, using)
    if action is None or diagnostics.failed:
        raise UnplannableWorkflow(file, diagnostics.problems)
    return action


def _using(diagnostics: Diagnostics, root: Node) -> str:
    """Return `runs.using` in lower case. Report an error and return an empty string if it is not supported."""
    node = fields(fields(root).get("runs")).get("using")
    if node is None:
        return ""
    using = optional(node) or ""
    if using.lower() in _RUNS:
        return using.lower()
    supported = ", ".join(f"'{name}'" for name in _RUNS)
    diagnostics.error(node, f"'using: {using}' is not supported, use one of {supported} instead.")
    return ""


def _taken(diagnostics: Diagnostics, root: Node, using: str) -> ActionFile:
    nodes = fields(root)
    outputs = {name: fields(output).get("value") for name, output in fields(nodes.get("outputs")).items()}
    return ActionFile(
        runs=_runs(diagnostics, fields(nodes["runs"]), using),
        inputs={name: _input(fields(node)) for name, node in fields(nodes.get("inputs")).items()},
        outputs={name: template(value) for name, value in outputs.items() if value is not None},
    )


def _input(nodes: Mapping[str, Node]) -> ActionInput:
    return ActionInput(optional(nodes.get("default")) or "", optional(nodes.get("deprecationMessage")) or "")


def _runs(diagnostics: Diagnostics, nodes: Mapping[str, Node], using: str) -> ActionRuns:
    pre_if, post_if = (
        (name in nodes and read_if_condition(nodes[name])) or "always()" for name in ("pre-if", "post-if")
    )
    if using == "composite":
        return Composite(read_steps(diagnostics, nodes["steps"]))
    if using == "docker":
        return Docker(
            image=literal(nodes["image"]),
            args=texts(nodes["args"]) if "args" in nodes else (),
            env=templates(nodes["env"]) if "env" in nodes else {},
            entrypoint=optional(nodes.get("entrypoint")),
            pre=optional(nodes.get("pre-entrypoint")),
            post=optional(nodes.get("post-entrypoint")),
            pre_if=pre_if,
            post_if=post_if,
        )
    return JavaScript(
        main=literal(nodes["main"]),
        pre=optional(nodes.get("pre")),
        post=optional(nodes.get("post")),
        pre_if=pre_if,
        post_if=post_if,
        node=max(NODE_MIN, int(using.removeprefix("node"))),
    )
