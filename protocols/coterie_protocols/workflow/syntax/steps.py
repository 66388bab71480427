"""Parse the steps of a job, validate their ids, and generate ids for steps that have none."""

import re
from collections.abc import Iterator
from dataclasses import replace
from functools import lru_cache
from typing import Final

from coterie_protocols.workflow.diagnostics import Diagnostics
from coterie_protocols.workflow.model import Step
from coterie_protocols.workflow.syntax.action_reference import read_reference
from coterie_protocols.workflow.syntax.node_values import (
    Readers,
    get_fields,
    get_items,
    read_condition,
    read_flag,
    read_literal,
    read_literals,
    read_model_fields,
    read_number,
    read_template,
    read_template_map,
)
from coterie_protocols.workflow.syntax.yaml_nodes import Node

ID_CHARS_MAX: Final = 100

_ID: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_-]*")
_ILLEGAL: Final = re.compile(r"[^A-Za-z0-9_-]")

STEPS_MAX: Final = 1_000

"""The prefixes of actions that are in the source tree or in a container registry."""

_CONTROL_KEYS: Final = ("wait", "wait-all", "cancel", "parallel")
_NOT_IN_PARALLEL: Final = frozenset({*_CONTROL_KEYS, "background"})
"""The keys that are not allowed inside a `parallel` block."""
_STEP_READERS: Final[Readers] = {
    "name": ("name", read_template),
    "run": ("run", read_template),
    "uses": ("uses", read_literal),
    "with": ("with_", read_template_map),
    "env": ("env", read_template_map),
    "if": ("if_", read_condition),
    "shell": ("shell", read_template),
    "working-directory": ("working_directory", read_template),
    "timeout-minutes": ("timeout_minutes", read_number),
    "continue-on-error": ("continue_on_error", read_flag),
    "background": ("background", read_flag),
    "wait": ("wait", read_literals),
    "wait-all": ("wait", lambda _: ()),
    "cancel": ("cancel", read_literal),
}

Fields = dict[str, Node]


class StepIds:
    """The step ids that are in use in one job."""

    def __init__(self) -> None:
        self._taken: set[str] = set()
        self._attempts: dict[str, int] = {}

    def reserve(self, name: str) -> str | None:
        """Reserve an id that is specified in the file. Return an error message if it is invalid or a duplicate."""
        problem = validate_id(name)
        if problem is None and name.lower() in self._taken:
            problem = f"The identifier '{name}' may not be used more than once within the same scope."
        self._taken.add(name.lower())
        return problem

    def contains(self, name: str) -> bool:
        """Return whether an earlier step has this id."""
        return name.lower() in self._taken

    def generate(self, uses: str | None, kind: str = "run") -> str:
        """Generate a unique id such as `__run`, `__run_2`, `__actions_checkout` or `__wait`."""
        base = "__" + (kind if uses is None else _derive_id_base(uses))
        attempt = self._attempts.get(base, 0)
        while True:
            attempt += 1
            suffix = f"_{attempt}" if attempt > 1 else ""
            candidate = base[: ID_CHARS_MAX - len(suffix)] + suffix
            if candidate.lower() not in self._taken:
                break
        self._attempts[base] = attempt
        self._taken.add(candidate.lower())
        return candidate


def read_steps(diagnostics: Diagnostics, node: Node) -> tuple[Step, ...]:
    """Read the steps of a job. Missing ids are generated after all explicit ids have been reserved.

    The steps of a `parallel` block become background steps, followed by an extra step that waits for them.
    """
    flattened = [entry for item in get_items(node) for entry in _flatten_step(diagnostics, item)]
    if len(flattened) > STEPS_MAX:
        diagnostics.error(node, f"there are {len(flattened)} steps; the limit is {STEPS_MAX}")
        return ()
    ids = StepIds()
    explicit_ids = [_read_explicit_id(diagnostics, ids, nodes) for _, nodes, _ in flattened]
    steps: list[Step] = []
    parallel_ids: list[str] = []
    for (item, nodes, is_parallel), name in zip(flattened, explicit_ids, strict=True):
        step = _read_step(diagnostics, ids, item, nodes, name)
        if is_parallel:
            step = replace(step, background=True)
            parallel_ids.append(step.id)
        elif "parallel" in nodes:
            step = replace(step, wait=tuple(parallel_ids))
            parallel_ids = []
        steps.append(step)
    return tuple(steps)


def _flatten_step(diagnostics: Diagnostics, node: Node) -> Iterator[tuple[Node, Fields, bool]]:
    """Yield `(node, fields, is_parallel)` for a step. For a `parallel` block, yield its nested steps first."""
    nodes = get_fields(node)
    for item in get_items(nodes["parallel"]) if "parallel" in nodes else ():
        nested_fields = get_fields(item)
        for key in _NOT_IN_PARALLEL.intersection(nested_fields):
            diagnostics.error(item, f"'{key}' is not allowed inside a parallel block.")
        yield item, nested_fields, True
    yield node, nodes, False


def _read_explicit_id(diagnostics: Diagnostics, ids: StepIds, nodes: Fields) -> str | None:
    for target in get_items(nodes["wait"]) if "wait" in nodes else (nodes["cancel"],) if "cancel" in nodes else ():
        if not ids.contains(read_literal(target)):
            diagnostics.error(target, f"Step references unknown step ID '{read_literal(target)}'")
    if "id" not in nodes:
        return None
    name = read_literal(nodes["id"])
    problem = ids.reserve(name)
    if problem:
        diagnostics.error(nodes["id"], problem)
    return name


def _read_step(diagnostics: Diagnostics, ids: StepIds, node: Node, nodes: Fields, name: str | None) -> Step:
    uses = read_literal(nodes["uses"]) if "uses" in nodes else None
    if uses is not None and read_reference(uses) is None:
        diagnostics.error(nodes["uses"], f"Expected format {{org}}/{{repo}}[/path]@ref. Actual '{uses}'")
    if "wait-all" in nodes and read_flag(nodes["wait-all"]) is False and read_template(nodes["wait-all"]):
        diagnostics.error(nodes["wait-all"], "The value of 'wait-all' must be true or omitted")
    kind = next((kind for kind in _CONTROL_KEYS if kind in nodes), "run")
    return Step(id=name or ids.generate(uses, kind), position=node.position, **read_model_fields(nodes, _STEP_READERS))


def validate_id(name: str) -> str | None:
    """Return GitHub's error message if `name` is not a valid id, or None if it is valid."""
    if not _ID.fullmatch(name) or len(name) >= ID_CHARS_MAX:
        return (
            f"The identifier '{name}' is invalid. IDs may only contain alphanumeric characters, '_', and '-'. "
            f"IDs must start with a letter or '_' and and must be less than {ID_CHARS_MAX} characters."
        )
    if name.startswith("__"):
        return f"The identifier '{name}' is invalid. IDs starting with '__' are reserved."
    return None


@lru_cache(maxsize=1024)
def _derive_id_base(uses: str) -> str:
    """Return the base of a generated step id: the action's owner and name, the image, or `self` for a local action."""
    if uses.startswith("docker://"):
        return _ILLEGAL.sub("_", uses.removeprefix("docker://"))
    if uses.startswith(("./", ".\\", "$/")):
        return "self"
    segments = [segment for segment in re.split(r"[\\/]", uses.partition("@")[0]) if segment]
    return _ILLEGAL.sub("_", "/".join(segments[:2])) if len(segments) >= 2 else "run"
