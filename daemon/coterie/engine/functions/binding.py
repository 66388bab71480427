"""Binding of dependency results and explicit `args` to a function's parameters.

Worker processes import this module, so it may depend only on the standard library.
"""

import inspect
import re
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from inspect import Parameter, Signature
from typing import Any, Final, cast

from coterie.engine.failures import ConfigurationFailure
from coterie.engine.functions.values import decode_value, is_marked

SIGNATURES_MAX: Final = 4096
PART_OF_ITEM: Final = "$python:item"
"""Refers to one element of a map item.

The key has the prefix of non-JSON values, so that older peers reject it instead of passing a wrong value.
"""

Lookup = Callable[[str], Any]
Arguments = tuple[tuple[Any, ...], dict[str, Any]]


class _NoItem:
    """A sentinel that distinguishes a missing item from an item that is None."""


NO_ITEM: Final = _NoItem()


@dataclass(frozen=True, slots=True)
class _Resolved:
    value: Any


class Parameters:
    """The cached parameters of a function.

    `signature` provides the names. `called` is the signature that a call must match, which can differ if a decorator
    adds arguments.
    """

    def __init__(self, signature: Signature, called: Signature) -> None:
        self.called = called
        by_kind: dict[Any, list[Parameter]] = defaultdict(list)
        for parameter in signature.parameters.values():
            by_kind[parameter.kind].append(parameter)
        positional_only = by_kind[Parameter.POSITIONAL_ONLY]
        self.positional = _list_names_and_required(positional_only + by_kind[Parameter.POSITIONAL_OR_KEYWORD])
        self.keyword_only = _list_names_and_required(by_kind[Parameter.KEYWORD_ONLY])
        self.names = frozenset(name for name, _ in self.positional + self.keyword_only)
        self.positional_only = {parameter.name: parameter.default for parameter in positional_only}
        self.has_var_positional = Parameter.VAR_POSITIONAL in by_kind
        self.has_var_keyword = Parameter.VAR_KEYWORD in by_kind


def _list_names_and_required(parameters: list[Parameter]) -> list[tuple[str, bool]]:
    """Return a (name, is_required) pair for each parameter."""
    return [(parameter.name, parameter.default is Parameter.empty) for parameter in parameters]


def get_parameters(function: Callable[..., Any]) -> Parameters | None:
    """Return a function's parameters, or None if it has no signature, like some C functions."""
    try:
        return _read_parameters_cached(function)
    except TypeError:
        return _read_parameters(function)  # an unhashable callable


def _read_parameters(function: Callable[..., Any]) -> Parameters | None:
    try:
        signature = inspect.signature(function)
    except (ValueError, TypeError):
        return None
    try:
        return Parameters(signature, inspect.signature(function, follow_wrapped=False))
    except ValueError:  # a decorator written in C, such as functools.cache
        return Parameters(signature, signature)


_read_parameters_cached = lru_cache(maxsize=SIGNATURES_MAX)(_read_parameters)


def to_parameter_name(step: str) -> str:
    """Return the parameter name that matches a step ID: `fetch_rows` for `fetch-rows`."""
    return step if step.isidentifier() else re.sub(r"\W", "_", step)


def bind_arguments(parameters: Parameters | None, results: Mapping[str, Any], item: Any = NO_ITEM) -> Arguments:
    """Bind dependency results to the parameters of a function whose step has no explicit arguments.

    A parameter named after a step receives that step's result. The map item and then the other results fill the
    remaining required parameters in order, or all remaining parameters if there is `*args`. The item fills the first
    remaining parameter even if that parameter is optional. Leftover values go to `*args`, or else to `**kwargs` by
    name, or are dropped.

    Raise ConfigurationFailure listing any required parameters that remain unfilled.
    """
    queue: list[Any] = [] if item is NO_ITEM else [item]
    if parameters is None:
        return (*queue, *results.values()), {}
    items = len(queue)
    named: dict[str, Any] = {}
    others: list[str] = []
    for step in results:
        name = to_parameter_name(step)
        if name in parameters.names:
            named[name] = results[step]
        else:
            others.append(name)
            queue.append(results[step])
    args, kwargs, taken = _fill_parameters(parameters, named, queue, items)
    if parameters.has_var_positional:
        args += queue[taken:]
    elif parameters.has_var_keyword:
        passed = max(taken, items)
        kwargs.update(zip(others[passed - items :], queue[passed:], strict=True))
    return tuple(args), kwargs


def _fill_parameters(
    parameters: Parameters, named: Mapping[str, Any], queue: list[Any], items: int
) -> tuple[list[Any], dict[str, Any], int]:
    """Return args, kwargs, and the number of values used from `queue`, whose first `items` entries are the map item."""
    args: list[Any] = []
    kwargs: dict[str, Any] = {}
    missing: list[str] = []
    taken = 0
    gap = False
    for name, required in parameters.positional:
        if name in named:
            value = named[name]
        elif taken < len(queue) and (required or taken < items or parameters.has_var_positional):
            value = queue[taken]
            taken += 1
        elif required:
            missing.append(name)
            continue
        elif name in parameters.positional_only:
            value = parameters.positional_only[
                name
            ]  # pass the default so that later positional parameters can be reached
        else:
            gap = True
            continue
        if gap:
            kwargs[name] = value
        else:
            args.append(value)
    for name, required in parameters.keyword_only:
        if name in named:
            kwargs[name] = named[name]
        elif required:
            missing.append(name)
    if missing:
        raise ConfigurationFailure(
            f"no value for the function's parameter {_format_names(missing)}: set it in `args` or `kwargs`, or add a "
            "dependency",
            detail="",
        )
    return args, kwargs, taken


def resolve_arguments(
    parameters: Parameters | None,
    args: Sequence[Any] | None,
    kwargs: Mapping[str, Any] | None,
    lookup: Lookup,
    item: Any = NO_ITEM,
) -> Arguments:
    """Return a step's explicit arguments with their references resolved.

    Raise ConfigurationFailure if they do not match the function's signature or a reference cannot be resolved.
    """
    values = tuple(resolve(value, lookup, item) for value in args or ())
    named = {name: resolve(value, lookup, item) for name, value in (kwargs or {}).items()}
    if parameters is not None:
        try:
            parameters.called.bind(*values, **named)
        except TypeError as error:
            raise ConfigurationFailure(
                f"the function cannot be called with these arguments: {error}", detail=""
            ) from None
    return values, named


def check_call(name: str, function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
    """Raise TypeError, as a real call would, if the arguments do not match the function's signature."""
    parameters = get_parameters(function)
    if parameters is None:
        return
    try:
        parameters.called.bind(*args, **kwargs)
    except TypeError as error:
        raise TypeError(f"{name}(): {error}") from None


def resolve(value: Any, lookup: Lookup, item: Any = NO_ITEM) -> Any:
    """Return `value` with its references replaced recursively.

    {"$result": step} is that step's result, from `lookup`. {"$item": true} is the item of a map child, and
    {"$python:item": 0} is that item's first element. {"$value": mapping} escapes a mapping whose keys start with "$".
    Non-JSON values are encoded as described in values.py. Raise ConfigurationFailure if a reference cannot be resolved.
    """
    if isinstance(value, _Resolved):
        return value.value
    if isinstance(value, list | tuple):
        return [resolve(entry, lookup, item) for entry in cast("Sequence[Any]", value)]
    if not isinstance(value, dict):
        return value
    mapping = cast("dict[str, Any]", value)
    match mapping:
        case {"$result": str(step)} if len(mapping) == 1:
            return lookup(step)
        case {"$item": True} if len(mapping) == 1:
            return _require_item(item)
        case {"$python:item": int(part)} if len(mapping) == 1:
            return _require_item(item)[part]
        case {"$value": literal} if len(mapping) == 1:
            return _resolve_escaped(literal, lookup, item)
        case _ if is_marked(mapping):
            return decode_value(mapping, lambda entry: resolve(entry, lookup, item))
        case _:
            return {key: resolve(entry, lookup, item) for key, entry in mapping.items()}


def resolve_shared(value: Any, lookup: Lookup) -> Any:
    """Return a replacement for an argument that `resolve` does not decode again, unless it refers to the item."""
    return value if _refers_to_item(value) else _Resolved(resolve(value, lookup))


def _refers_to_item(value: Any) -> bool:
    if isinstance(value, dict):
        return "$item" in value or PART_OF_ITEM in value or any(map(_refers_to_item, value.values()))
    return isinstance(value, list) and any(map(_refers_to_item, value))


def _require_item(item: Any) -> Any:
    if item is NO_ITEM:
        raise ConfigurationFailure("the item is only available inside a map step", detail="")
    return item


def _resolve_escaped(value: Any, lookup: Lookup, item: Any) -> Any:
    """Resolve the values of an escaped mapping and keep its keys literal."""
    if not isinstance(value, dict):
        return value
    return {key: resolve(entry, lookup, item) for key, entry in cast("dict[str, Any]", value).items()}


def find_references(value: Any) -> list[str]:
    """Return the IDs of the steps that `resolve` will look up."""
    if isinstance(value, list | tuple):
        return [step for entry in cast("Sequence[Any]", value) for step in find_references(entry)]
    if not isinstance(value, dict):
        return []
    mapping = cast("dict[str, Any]", value)
    match mapping:
        case {"$result": str(step)} if len(mapping) == 1:
            return [step]
        case {"$value": literal} if len(mapping) == 1:
            return find_references(list(cast("dict[str, Any]", literal).values())) if isinstance(literal, dict) else []
        case _:
            return find_references(list(mapping.values()))


def _format_names(names: list[str]) -> str:
    quoted = [f"'{name}'" for name in names]
    return quoted[0] if len(quoted) == 1 else ", ".join(quoted[:-1]) + f" and {quoted[-1]}"
