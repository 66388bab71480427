"""Placeholders for task results while a workflow function is being recorded.

Code that inspected a placeholder would silently continue with the wrong value, so every such operation raises an error
that explains the alternative.
"""

import re
from collections.abc import Callable, Sequence
from typing import Any, Final, NoReturn, Protocol

HANDLE_REPR_PATTERN: Final = re.compile(r"<result of ([\w-]+)>")
"""Matches the `repr` of a handle and captures its step ID."""


class HandleRecorder(Protocol):
    """The interface through which handles record steps and dependencies."""

    def add_needs(self, step: str, others: Sequence[str]) -> None:
        """Add dependencies to an already recorded step."""
        ...

    def add_item_step(self, step: str, key: object) -> "Handle":
        """Record a step that extracts `key` from the result of `step`."""
        ...


class Handle:
    """A placeholder for a task's result. Pass it, or an element such as `fetched["rows"]`, to other tasks.

    Use `after` to order steps without passing data.
    """

    step: str
    _recorder: HandleRecorder

    def __init__(self, recorder: HandleRecorder, step: str) -> None:
        vars(self).update(step=step, _recorder=recorder)

    def after(self, *others: "Handle | Sequence[Handle]") -> "Handle":
        """Make this step wait for other steps, given as handles or lists of handles, without using their results."""
        for other in others:
            if isinstance(other, list | tuple):
                self.after(*other)
            elif isinstance(other, Handle):
                self._recorder.add_needs(self.step, [other.step])
            else:
                raise TypeError(f"after() expects task results, not {other!r}")
        return self

    def __getitem__(self, key: object) -> "Handle":
        """Return a handle for one element of the result. This records a small extraction step."""
        return self._recorder.add_item_step(self.step, key)

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(
            f"{self._format_unavailable()}: pass it to a task and read {name!r} there", name=name, obj=self
        )

    def __repr__(self) -> str:
        return f"<result of {self.step}>"

    def __reduce_ex__(self, protocol: Any) -> NoReturn:
        raise TypeError(f"{self._format_unavailable()}: pass it as an argument, or in a list, tuple or dict")

    def _format_unavailable(self) -> str:
        return f"the result of {self.step} is not available yet"


def _build_unsupported_method(hint: str) -> Callable[..., NoReturn]:
    def reject(self: Handle, *others: object, **named: object) -> NoReturn:
        raise TypeError(f"{self._format_unavailable()}: {hint}")

    return reject


_UNSUPPORTED_METHODS_BY_HINT: Final = {
    "iterate with task.map(...), or access elements by index, as in pair[0]": "iter",
    "branch inside a task, or with a conditional step": "bool eq ne lt le gt ge contains",
    "pass it to a task and format it there": "str format fspath",
    "pass it to a task and compute with it there": (
        "len int float index neg abs round add radd sub rsub mul rmul truediv rtruediv floordiv rfloordiv "
        "mod rmod pow rpow and rand or ror xor rxor matmul rmatmul array"
    ),
    "call tasks without await in a workflow function, even async ones": "await",
    "use second.after(first) to order steps": "lshift rlshift rshift rrshift",
    "open it in the task that uses it": "enter exit",
    "pass it to a task that modifies and returns it": "setattr delattr setitem delitem",
}
for _hint, _names in _UNSUPPORTED_METHODS_BY_HINT.items():
    for _name in _names.split():
        setattr(Handle, f"__{_name}__", _build_unsupported_method(_hint))
Handle.__hash__ = object.__hash__  # type: ignore[method-assign]  # usable in dicts and sets
