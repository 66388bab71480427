"""Recording of the task calls in a workflow function, with references in place of future results."""

import re
import unicodedata
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from operator import call, getitem
from typing import Any, Final

from coterie.engine.arguments import CONTAINERS, Template, escape_templates, is_named_tuple, map_leaves
from coterie.engine.definition import Result, Task, Workflow
from coterie.engine.functions.values import Leaf, encode_value
from coterie.engine.handle import HANDLE_REPR_PATTERN, Handle
from coterie.engine.model import Json
from coterie.engine.nested_handles import check_handles_replaceable, find_handles, replace_handles

ID_CHARS_MAX: Final = 90
"""The maximum length of a derived ID. Leaves space for a numeric suffix."""


def sanitize_id(name: str) -> str:
    """Return `name` if it is a valid ID. Otherwise sanitize it: "Run all!" becomes `Run-all`.

    The result may be empty.
    """
    if re.fullmatch(r"[A-Za-z_][A-Za-z0-9_-]{0,99}", name):
        return name
    letters = unicodedata.normalize("NFKD", name).encode("ascii", "ignore").decode()
    return re.sub(r"[^A-Za-z0-9_-]+", "-", letters).lstrip("0123456789-").rstrip("-")[:ID_CHARS_MAX]


class _LiteralArgumentsTask(Task):
    """A task whose string arguments are always literal, even if they look like templates."""

    def _build_call_config(self, name_of: Callable[[Callable[..., Any]], str], leaf: Leaf) -> dict[str, Json]:
        return {name: escape_templates(value) for name, value in super()._build_call_config(name_of, leaf).items()}


class WorkflowBuilder:
    """The workflow being recorded. String arguments are treated as templates only if `has_templates` is set."""

    def __init__(self, workflow: Workflow, *, has_templates: bool = False) -> None:
        self.workflow = workflow
        self.task_class = Task if has_templates else _LiteralArgumentsTask
        self._has_templates = has_templates
        self._name_counts: dict[str, int] = {}
        self._ids: set[str] = set()
        self._needs: dict[str, list[str]] = {}
        self._objects: dict[int, object] = {}

    def allocate_id(self, base: str) -> str:
        """Return an unused step ID: fetch, fetch-2, fetch-3."""
        count = self._name_counts[base] = self._name_counts.get(base, 0) + 1
        id_ = base if count == 1 else f"{base}-{count}"
        self._ids.add(id_)
        return id_

    def add_needs(self, step: str, others: Sequence[str]) -> None:
        """Add dependencies to an already recorded step."""
        self._needs.setdefault(step, []).extend(others)

    def add_item_step(self, step: str, key: object) -> Handle:
        """Record a step that extracts `key` from the result of `step`."""
        base = sanitize_id(f"{step}-{key}") if isinstance(key, str | int) else f"{step}-part"
        return self.add_call(base, getitem, Handle(self, step), key)

    def add_call(self, base: str, function: Callable[..., Any], *args: Any) -> Handle:
        """Record an implicit helper step that calls `function`."""
        needs: dict[str, None] = {}
        arguments = self.replace_with_results(list(args), needs)
        id_ = self.allocate_id(base)
        self.workflow.add_task(self.task_class(id_, function, dependencies=tuple(needs), args=arguments))
        return Handle(self, id_)

    def replace_with_results(self, value: Any, needs: dict[str, None]) -> Any:
        """Return a copy of an argument with each handle replaced by a `Result`. Add the handles' steps to `needs`."""

        def refer(leaf: Any) -> Any:
            if not isinstance(leaf, Handle):
                return leaf
            needs[leaf.step] = None
            return Result(leaf.step)

        return map_leaves(map_leaves(value, self._prepare_argument), refer)

    def replace_with_templates(self, value: Any, needs: dict[str, None], *, is_argument: bool = False) -> Json:
        """Replace the handles in a step's config with templates.

        With `is_argument`, the strings in `value` are treated as task arguments.
        """

        def write(leaf: Any) -> Json:
            if not isinstance(leaf, Handle):
                return self.workflow.objects.hold(leaf)
            needs[leaf.step] = None
            template = "${{ steps['" + leaf.step + "'].result }}"
            return Template(template) if escape_strings else template

        escape_strings = is_argument and not self._has_templates
        document = encode_value(map_leaves(value, self._prepare_argument), write)
        return escape_templates(document) if escape_strings else document

    def finish(self, returned: Any) -> Any:
        """Finish recording and return the value to pass to `resolve_handles`.

        Raise TypeError if a handle cannot be replaced.
        """
        returned = map_leaves(returned, self._prepare_return_value)
        seen: set[int] = set()
        for obj in self._objects.values():
            if nested := find_handles(obj, seen):
                raise TypeError(
                    f"a {type(obj).__qualname__} contains the result of {nested[0].step}, which is not available "
                    "yet: create the object in a task that receives the result"
                )
        self.workflow.add_needs(self._needs)
        self.workflow.returned = returned
        return returned

    def _prepare_argument(self, leaf: Any) -> Any:
        """Check one leaf of an argument.

        A named tuple that contains handles is built by a helper step. Other container subclasses with handles become
        plain containers.
        """
        if isinstance(leaf, str):
            self._check_text(leaf)
        elif isinstance(leaf, CONTAINERS) and find_handles(leaf):
            if is_named_tuple(leaf):
                return self.add_call(sanitize_id(type(leaf).__name__) or "tuple", call, type(leaf), *leaf)
            return map_leaves(next(kind for kind in CONTAINERS if isinstance(leaf, kind))(leaf), self._prepare_argument)
        elif not isinstance(leaf, Handle | int | float | None):
            self._objects[id(leaf)] = leaf
        return leaf

    def _prepare_return_value(self, leaf: Any) -> Any:
        if isinstance(leaf, str):
            self._check_text(leaf)
        elif is_named_tuple(leaf):
            return leaf._make(map_leaves(list(leaf), self._prepare_return_value))
        elif not isinstance(leaf, Handle):
            check_handles_replaceable(leaf)
        return leaf

    def _check_text(self, text: str) -> None:
        """Reject a string that contains a handle's `repr`. `repr` itself cannot raise, because debuggers call it."""
        for step in HANDLE_REPR_PATTERN.findall(text):
            if step in self._ids:
                raise TypeError(f"the result of {step} is not available yet: pass it to a task and format it there")


RECORDING: Final[ContextVar[WorkflowBuilder | None]] = ContextVar("coterie_recording", default=None)


def resolve_handles(returned: Any, result_of: Callable[[Handle], Any]) -> Any:
    """Return a workflow function's return value with its handles replaced by results."""

    def change(leaf: Any) -> Any:
        if is_named_tuple(leaf):
            return leaf._make(map_leaves(list(leaf), change))
        return result_of(leaf) if isinstance(leaf, Handle) else replace_handles(leaf, result_of)

    return map_leaves(returned, change)
