"""Recording of the task calls in a workflow function, with references in place of future results."""

import re
import unicodedata
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from operator import call, getitem
from typing import Any, Final

from coterie.engine.arguments import CONTAINERS, Template, escaped, is_named_tuple, mapped
from coterie.engine.definition import Result, Task, Workflow
from coterie.engine.functions.values import Leaf, kept
from coterie.engine.handle import SHOWN, Handle
from coterie.engine.hidden_results import check_fillable, filled, handles_in
from coterie.engine.model import Json

ID_CHARS_MAX: Final = 90
"""The maximum length of a derived ID. Leaves space for a numeric suffix."""


def id_of(name: str) -> str:
    """Return `name` if it is a valid ID, else a sanitized and possibly empty one: "Run all!" becomes `Run-all`."""
    if re.fullmatch(r"[A-Za-z_][A-Za-z0-9_-]{0,99}", name):
        return name
    letters = unicodedata.normalize("NFKD", name).encode("ascii", "ignore").decode()
    return re.sub(r"[^A-Za-z0-9_-]+", "-", letters).lstrip("0123456789-").rstrip("-")[:ID_CHARS_MAX]


class _CallWithTexts(Task):
    """A task whose string arguments are always literal, even if they look like templates."""

    def _call(self, name_of: Callable[[Callable[..., Any]], str], leaf: Leaf) -> dict[str, Json]:
        return {name: escaped(value) for name, value in super()._call(name_of, leaf).items()}


class WorkflowBuilder:
    """The workflow being recorded. String arguments are treated as templates only if `has_templates` is set."""

    def __init__(self, workflow: Workflow, *, has_templates: bool = False) -> None:
        self.workflow = workflow
        self.task_class = Task if has_templates else _CallWithTexts
        self._has_templates = has_templates
        self._used: dict[str, int] = {}
        self._ids: set[str] = set()
        self._needs: dict[str, list[str]] = {}
        self._objects: dict[int, object] = {}

    def name(self, base: str) -> str:
        """Return an unused step ID: fetch, fetch-2, fetch-3."""
        count = self._used[base] = self._used.get(base, 0) + 1
        id_ = base if count == 1 else f"{base}-{count}"
        self._ids.add(id_)
        return id_

    def needs(self, step: str, others: Sequence[str]) -> None:
        """Add dependencies to an already recorded step."""
        self._needs.setdefault(step, []).extend(others)

    def part(self, step: str, key: object) -> Handle:
        """Record a step that extracts `key` from the result of `step`."""
        base = id_of(f"{step}-{key}") if isinstance(key, str | int) else f"{step}-part"
        return self.add_call(base, getitem, Handle(self, step), key)

    def add_call(self, base: str, function: Callable[..., Any], *args: Any) -> Handle:
        """Record an implicit helper step that calls `function`."""
        needs: dict[str, None] = {}
        arguments = self.with_results(list(args), needs)
        id_ = self.name(base)
        self.workflow.add_task(self.task_class(id_, function, dependencies=tuple(needs), args=arguments))
        return Handle(self, id_)

    def with_results(self, value: Any, needs: dict[str, None]) -> Any:
        """Return a copy of an argument with each handle replaced by a `Result`, and add those steps to `needs`."""

        def refer(leaf: Any) -> Any:
            if not isinstance(leaf, Handle):
                return leaf
            needs[leaf.step] = None
            return Result(leaf.step)

        return mapped(mapped(value, self._argument), refer)

    def with_templates(self, value: Any, needs: dict[str, None], *, is_argument: bool = False) -> Json:
        """Replace the handles in a step's config with templates. With `is_argument`, its strings are task arguments."""

        def write(leaf: Any) -> Json:
            if not isinstance(leaf, Handle):
                return self.workflow.objects.hold(leaf)
            needs[leaf.step] = None
            template = "${{ steps['" + leaf.step + "'].result }}"
            return Template(template) if escape_strings else template

        escape_strings = is_argument and not self._has_templates
        document = kept(mapped(value, self._argument), write)
        return escaped(document) if escape_strings else document

    def finish(self, returned: Any) -> Any:
        """Finish recording and return the value for `resolve_handles`. Raise TypeError for handles that cannot be
        replaced.
        """
        returned = mapped(returned, self._returned)
        seen: set[int] = set()
        for obj in self._objects.values():
            if nested := handles_in(obj, seen):
                raise TypeError(
                    f"a {type(obj).__qualname__} contains the result of {nested[0].step}, which is not available "
                    "yet: create the object in a task that receives the result"
                )
        self.workflow.add_needs(self._needs)
        return returned

    def _argument(self, leaf: Any) -> Any:
        """Check one leaf of an argument.

        A named tuple that contains handles is built by a helper step. Other container subclasses with handles become
        plain containers.
        """
        if isinstance(leaf, str):
            self._check_text(leaf)
        elif isinstance(leaf, CONTAINERS) and handles_in(leaf):
            if is_named_tuple(leaf):
                return self.add_call(id_of(type(leaf).__name__) or "tuple", call, type(leaf), *leaf)
            return mapped(next(kind for kind in CONTAINERS if isinstance(leaf, kind))(leaf), self._argument)
        elif not isinstance(leaf, Handle | int | float | None):
            self._objects[id(leaf)] = leaf
        return leaf

    def _returned(self, leaf: Any) -> Any:
        if isinstance(leaf, str):
            self._check_text(leaf)
        elif is_named_tuple(leaf):
            return leaf._make(mapped(list(leaf), self._returned))
        elif not isinstance(leaf, Handle):
            check_fillable(leaf)
        return leaf

    def _check_text(self, text: str) -> None:
        """Reject a string that contains a handle's `repr`. `repr` itself cannot raise, because debuggers call it."""
        for step in SHOWN.findall(text):
            if step in self._ids:
                raise TypeError(f"the result of {step} is not available yet: pass it to a task and format it there")


RECORDING: Final[ContextVar[WorkflowBuilder | None]] = ContextVar("coterie_recording", default=None)


def resolved(returned: Any, result_of: Callable[[Handle], Any]) -> Any:
    """Return a workflow function's return value with its handles replaced by results."""

    def change(leaf: Any) -> Any:
        if is_named_tuple(leaf):
            return leaf._make(mapped(list(leaf), change))
        return result_of(leaf) if isinstance(leaf, Handle) else filled(leaf, result_of)

    return mapped(returned, change)
