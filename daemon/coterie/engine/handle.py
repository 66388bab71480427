"""What a call of a task gives while a workflow function is recorded: it stands for the result, which is yet to come.

A program that looks at it would go on with something else than the result, and nobody would notice. So everything that
looks at it raises, and says what to do instead.
"""

import re
from collections.abc import Callable, Sequence
from typing import Any, Final, NoReturn, Protocol

SHOWN: Final = re.compile(r"<result of ([\w-]+)>")
"""The `repr` of a handle, and in it its step."""


class Recorder(Protocol):
    """Records what a workflow function does with results."""

    def needs(self, step: str, others: Sequence[str]) -> None:
        """More needs of a step that is recorded already."""
        ...

    def part(self, step: str, key: object) -> "Handle":
        """A step that takes a part of what another one returns."""
        ...


class Handle:
    """Stands for the result of a task. Pass it to other tasks, or a part of it: `fetched["rows"]`.

    `after` orders steps without passing anything.
    """

    step: str
    _recorder: Recorder

    def __init__(self, recorder: Recorder, step: str) -> None:
        vars(self).update(step=step, _recorder=recorder)

    def after(self, *others: "Handle | Sequence[Handle]") -> "Handle":
        """Has this step wait for others, or lists of them, whose results it does not take."""
        for other in others:
            if isinstance(other, list | tuple):
                self.after(*other)
            elif isinstance(other, Handle):
                self._recorder.needs(self.step, [other.step])
            else:
                raise TypeError(f"after() takes what tasks returned, not {other!r}")
        return self

    def __getitem__(self, key: object) -> "Handle":
        """The part of the result that has this key or index; a small step takes it."""
        return self._recorder.part(self.step, key)

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"{self._unknown()}: take its {name!r} in a task that gets it", name=name, obj=self)

    def __repr__(self) -> str:
        return f"<result of {self.step}>"

    def __reduce_ex__(self, protocol: Any) -> NoReturn:
        raise TypeError(f"{self._unknown()}: pass it as an argument, or in a list, tuple or dict")

    def _unknown(self) -> str:
        return f"what {self.step} returns is not known yet"


def _refusal(way_out: str) -> Callable[..., NoReturn]:
    def refuse(self: Handle, *others: object, **named: object) -> NoReturn:
        raise TypeError(f"{self._unknown()}: {way_out}")

    return refuse


_WAYS_OUT: Final = {
    "map a task over it, task.map(...), or take its parts by index, pair[0]": "iter",
    "branch inside a task, or with a conditional step": "bool eq ne lt le gt ge contains",
    "write the text in a task that gets it": "str format fspath",
    "compute with it in a task that gets it": (
        "len int float index neg abs round add radd sub rsub mul rmul truediv rtruediv floordiv rfloordiv "
        "mod rmod pow rpow and rand or ror xor rxor matmul rmatmul array"
    ),
    "tasks are called without await here, also async ones": "await",
    "write second.after(first) for their order": "lshift rlshift rshift rrshift",
    "open it in the task that uses it": "enter exit",
    "change it in a task that gets it, and returns it": "setattr delattr setitem delitem",
}
for _way_out, _names in _WAYS_OUT.items():
    for _name in _names.split():
        setattr(Handle, f"__{_name}__", _refusal(_way_out))
Handle.__hash__ = object.__hash__  # type: ignore[method-assign]  # it may still be a key, and stand in sets
