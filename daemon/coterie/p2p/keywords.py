"""Alternative keyword names, for parameters that the earlier libraries documented under two names."""

from collections.abc import Callable
from functools import wraps
from inspect import iscoroutinefunction
from typing import Any, TypeVar, cast

Function = TypeVar("Function", bound=Callable[..., Any])


def accept_aliases(**names_by_alias: str) -> Callable[[Function], Function]:
    """Let callers pass a parameter under another name: `@accept_aliases(id="workflow_id")`."""

    def rename(arguments: dict[str, Any]) -> dict[str, Any]:
        renamed = {names_by_alias.get(name, name): value for name, value in arguments.items()}
        if len(renamed) < len(arguments):
            raise TypeError(f"an argument was passed under two names: {', '.join(arguments)}")
        return renamed

    def decorate(function: Function) -> Function:
        def call(*args: Any, **kwargs: Any) -> Any:
            return function(*args, **rename(kwargs))

        async def call_async(*args: Any, **kwargs: Any) -> Any:
            return await function(*args, **rename(kwargs))

        return cast(Function, wraps(function)(call_async if iscoroutinefunction(function) else call))

    return decorate
