"""Records what a workflow function calls, and puts references in the place of results that are not there yet."""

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
"""The length of an id, which leaves room for a number."""


def id_of(name: str) -> str:
    """The name itself if it can be an id, else what is left of it: `Tell-all` for "Tell all!"; perhaps nothing."""
    if re.fullmatch(r"[A-Za-z_][A-Za-z0-9_-]{0,99}", name):
        return name
    letters = unicodedata.normalize("NFKD", name).encode("ascii", "ignore").decode()
    return re.sub(r"[^A-Za-z0-9_-]+", "-", letters).lstrip("0123456789-").rstrip("-")[:ID_CHARS_MAX]


class _CallWithTexts(Task):
    """A task whose arguments hold no templates, whatever their texts look like."""

    def _call(self, name_of: Callable[[Callable[..., Any]], str], leaf: Leaf) -> dict[str, Json]:
        return {name: escaped(value) for name, value in super()._call(name_of, leaf).items()}


class WorkflowBuilder:
    """The workflow that is being recorded. Texts among its arguments are templates only where it `has_templates`."""

    def __init__(self, workflow: Workflow, *, has_templates: bool = False) -> None:
        self.workflow = workflow
        self.task_class = Task if has_templates else _CallWithTexts
        self._has_templates = has_templates
        self._used: dict[str, int] = {}
        self._ids: set[str] = set()
        self._needs: dict[str, list[str]] = {}
        self._objects: dict[int, object] = {}

    def name(self, base: str) -> str:
        """An id that no step has yet: fetch, fetch-2, fetch-3."""
        count = self._used[base] = self._used.get(base, 0) + 1
        id_ = base if count == 1 else f"{base}-{count}"
        self._ids.add(id_)
        return id_

    def needs(self, step: str, others: Sequence[str]) -> None:
        """More needs of a step that is recorded already."""
        self._needs.setdefault(step, []).extend(others)

    def part(self, step: str, key: object) -> Handle:
        """A step that takes a part of what another one returns."""
        base = id_of(f"{step}-{key}") if isinstance(key, str | int) else f"{step}-part"
        return self.add_call(base, getitem, Handle(self, step), key)

    def add_call(self, base: str, function: Callable[..., Any], *args: Any) -> Handle:
        """A small step that the workflow function did not name itself."""
        needs: dict[str, None] = {}
        given = self.with_results(list(args), needs)
        id_ = self.name(base)
        self.workflow.add_task(self.task_class(id_, function, dependencies=tuple(needs), args=given))
        return Handle(self, id_)

    def with_results(self, value: Any, needs: dict[str, None]) -> Any:
        """A copy of an argument with `Result` for each handle in it; the steps of these are added to `needs`."""

        def refer(leaf: Any) -> Any:
            if not isinstance(leaf, Handle):
                return leaf
            needs[leaf.step] = None
            return Result(leaf.step)

        return mapped(mapped(value, self._argument), refer)

    def with_templates(self, value: Any, needs: dict[str, None], *, is_argument: bool = False) -> Json:
        """Replaces handles in the settings of a step by templates. `is_argument`: its texts are for a task."""

        def write(leaf: Any) -> Json:
            if not isinstance(leaf, Handle):
                return self.workflow.objects.hold(leaf)
            needs[leaf.step] = None
            template = "${{ steps['" + leaf.step + "'].result }}"
            return Template(template) if only_texts else template

        only_texts = is_argument and not self._has_templates
        document = kept(mapped(value, self._argument), write)
        return escaped(document) if only_texts else document

    def finish(self, returned: Any) -> Any:
        """Ends the recording; returns what `resolved` takes. Raises TypeError for handles that would stay handles."""
        returned = mapped(returned, self._returned)
        seen: set[int] = set()
        for each in self._objects.values():
            if hidden := handles_in(each, seen):
                raise TypeError(
                    f"a {type(each).__qualname__} holds what {hidden[0].step} returns, which is not known yet: make it "
                    "in a task that gets the result"
                )
        self.workflow.add_needs(self._needs)
        return returned

    def _argument(self, leaf: Any) -> Any:
        """Checks a part of an argument. A step makes a named tuple of results; other containers become plain ones."""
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
        """Refuses a text that was made of a list with a handle, or by `!r`. `repr` cannot refuse: debuggers call it."""
        for step in SHOWN.findall(text):
            if step in self._ids:
                raise TypeError(f"what {step} returns is not known yet: write the text in a task that gets it")


RECORDING: Final[ContextVar[WorkflowBuilder | None]] = ContextVar("coterie_recording", default=None)


def resolved(returned: Any, result_of: Callable[[Handle], Any]) -> Any:
    """The value that a workflow function returned, with results for its handles."""

    def change(leaf: Any) -> Any:
        if is_named_tuple(leaf):
            return leaf._make(mapped(list(leaf), change))
        return result_of(leaf) if isinstance(leaf, Handle) else filled(leaf, result_of)

    return mapped(returned, change)
