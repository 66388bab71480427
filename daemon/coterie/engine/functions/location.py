"""Import paths of functions, loading by import path, and code fingerprints."""

import hashlib
import importlib
import sys
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import lru_cache
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final, cast

from coterie.engine.failures import ConfigurationFailure
from coterie_protocols.errors import UserError

Function = Callable[..., Any]

SOURCE_SUBDIRS: Final = ("", "src")
"""The directories of a source tree that are searched for modules."""

PACKAGE_DIR_NAMES: Final = frozenset({"site-packages", "dist-packages"})

FINGERPRINTS_MAX: Final = 4096

_IMPORTING_MODULE: Final[ContextVar[str]] = ContextVar("coterie_imported", default="")
"""The module currently being imported for a step."""


def unwrap_task(function: Function) -> Function:
    """Return the function wrapped by `@task`, or `function` itself if it is not a task."""
    inner = getattr(function, "fn", None)
    return cast("Function", inner) if callable(inner) and hasattr(function, "task_name") else function


def get_import_path(function: Function, source_root: Path | None = None) -> str:
    """Return the `module:qualname` by which another process can import the function.

    For a function in the main script, the module name is the script's path relative to `source_root` (by default the
    script's directory): `etl:fetch` for etl.py. Raise UserError for lambdas, nested functions, bound methods and
    partials.
    """
    function = unwrap_task(function)
    module, qualname = getattr(function, "__module__", None), getattr(function, "__qualname__", None)
    if not isinstance(module, str) or not isinstance(qualname, str) or not module or not qualname:
        raise _build_not_importable_error(type(function).__qualname__, "it is not a module-level function")
    name = f"{module}.{qualname}"
    if "<lambda>" in qualname:
        raise _build_not_importable_error(name, "it is a lambda")
    if "<locals>" in qualname:
        raise _build_not_importable_error(name, "it is a nested function")
    owner = getattr(function, "__self__", None)
    if owner is not None and not isinstance(owner, type | ModuleType):
        raise _build_not_importable_error(name, "it is a bound method")
    attribute = find_by_name(sys.modules.get(module), qualname)
    if not callable(attribute) or unwrap_task(attribute) != function:
        raise _build_not_importable_error(name, "its name refers to a different object in its module")
    return f"{_get_main_module_name(source_root) if module == '__main__' else module}:{qualname}"


def _build_not_importable_error(name: str, reason: str) -> UserError:
    return UserError(
        f"{name} cannot be run in another process: {reason}",
        "define it with `def` at the top level of a module and pass its data as arguments",
    )


def _get_main_module_name(source_root: Path | None) -> str:
    """Return the importable module name of the main script."""
    if is_interactive():
        raise UserError(
            "functions defined in an interactive session cannot be run in another process",
            "move them to a file and import it, or use Client.map or placement='job'",
        )
    main = sys.modules["__main__"]
    spec = getattr(main, "__spec__", None)
    if spec is not None:  # python -m package.module
        return str(spec.name).removesuffix(".__main__")
    return _derive_module_name(str(main.__file__), None if source_root is None else source_root.resolve())


def is_interactive() -> bool:
    """Return whether no file has the code of `__main__`, as in a notebook, at a prompt or with `python -c`."""
    main = sys.modules["__main__"]
    spec = getattr(main, "__spec__", None)
    if spec is not None:
        return bool(spec.name == "_pyrepl.__main__")
    return getattr(main, "__file__", "<stdin>") == "<stdin>"


@lru_cache(maxsize=1)
def _derive_module_name(file: str, source_root: Path | None) -> str:
    """Return the module name of a file. Cached, because file system access would dominate the cost of a task call."""
    path = Path(file).resolve()
    root = source_root or path.parent
    if not path.is_relative_to(root):
        raise UserError(
            f"{path} is outside the source tree {root}", "submit from the directory that contains the script"
        )
    parts = path.relative_to(root).with_suffix("").parts
    parts = parts[1:] if len(parts) > 1 and parts[0] == "src" else parts
    if any("." in part for part in parts):
        raise UserError(f"cannot import {path}: its name contains a dot", "rename it")
    return ".".join(parts)


def find_script_name() -> str | None:
    """Return the importable module name of the main script, or None if there is none, as in a notebook."""
    try:
        return _get_main_module_name(None)
    except UserError:
        return None


def get_module_name(function: Function) -> str:
    """Return the importable name of the function's module: `etl` rather than `__main__` when running etl.py."""
    return get_importable_name(str(getattr(function, "__module__", None)))


def get_importable_name(module: str) -> str:
    return (find_script_name() or module) if module == "__main__" else module


def import_step_module(name: str) -> ModuleType:
    """Import a module. If `name` is the main script, return `__main__` instead of importing it a second time."""
    if name == find_script_name():
        return sys.modules["__main__"]
    token = _IMPORTING_MODULE.set(name)
    try:
        return importlib.import_module(name)
    finally:
        _IMPORTING_MODULE.reset(token)


def check_not_importing() -> None:
    """Raise ConfigurationFailure if a module starts a workflow while a step is importing it, which would recurse."""
    if module := _IMPORTING_MODULE.get():
        raise ConfigurationFailure(
            f'{module} starts a workflow on import: move that code under `if __name__ == "__main__":`'
        )


def load_function(path: str, source_dir: Path | None = None) -> Function:
    """Import the function `module:qualname`, searching `source_dir` and its src/ first.

    Raise ConfigurationFailure if it does not exist. Exceptions raised by the module during import propagate.
    """
    module_name, colon, qualname = path.partition(":")
    if not colon or not module_name or not qualname:
        raise ConfigurationFailure(f"invalid function path {path!r}: expected module:function", detail="")
    if source_dir is not None:
        add_source(source_dir)
    try:
        module = import_step_module(module_name)
    except ModuleNotFoundError as error:
        if error.name is None or not (module_name + ".").startswith(error.name + "."):
            raise  # the module exists, but one of its imports does not
        location = f" in {source_dir}" if source_dir is not None else ""
        raise ConfigurationFailure(
            f"cannot find module {error.name}{location} (for function {path})", detail=""
        ) from None
    attribute = find_by_name(module, qualname)
    if attribute is None:
        raise ConfigurationFailure(
            f"module {module_name} has no function {qualname}{_suggest_name(module, qualname)}", detail=""
        )
    if not callable(attribute):
        raise ConfigurationFailure(f"{path} is a {type(attribute).__name__}, not a function", detail="")
    return unwrap_task(cast("Function", attribute))


def add_source(source_dir: Path) -> None:
    """Put a source tree at the front of `sys.path`."""
    directories = [str(source_dir / subdir) for subdir in SOURCE_SUBDIRS if (source_dir / subdir).is_dir()]
    if sys.path[: len(directories)] != directories:
        sys.path[:] = directories + [entry for entry in sys.path if entry not in directories]
        importlib.invalidate_caches()


def find_by_name(owner: object, qualname: str) -> object | None:
    for name in qualname.split("."):
        owner = getattr(owner, name, None)
        if owner is None:
            return None
    return owner


def _suggest_name(module: ModuleType, name: str) -> str:
    from difflib import get_close_matches

    names = [
        attribute for attribute, value in vars(module).items() if callable(value) and not attribute.startswith("_")
    ]
    matches = get_close_matches(name, names, 1)
    return f"; did you mean {matches[0]}?" if matches else ""


@lru_cache(maxsize=FINGERPRINTS_MAX)
def fingerprint_function(function: Function) -> str:
    """Return the hex SHA-256 of the function's source, or of its bytecode if there is no source.

    The functions that it calls are not included.
    """
    import inspect
    import textwrap

    function = inspect.unwrap(unwrap_task(function))
    text = _serialize_function(function)
    with suppress(OSError, TypeError):  # no source available
        if inspect.getfile(function) != "<string>":  # for code from `exec`, Python 3.13 returns the `python -c` source
            text = textwrap.dedent(inspect.getsource(function)).encode("utf-8", "surrogatepass")
    return hashlib.sha256(text).hexdigest()


def _serialize_function(function: object) -> bytes:
    if isinstance(function, FunctionType):
        return _serialize_code(function.__code__)
    name = f"{getattr(function, '__module__', '')}.{getattr(function, '__qualname__', type(function).__qualname__)}"
    return name.encode()


def _serialize_code(code: CodeType) -> bytes:
    """Serialize bytecode, constants and names. Recurse into nested code, whose repr contains a memory address."""
    constants = [
        _serialize_code(value) if isinstance(value, CodeType) else repr(value).encode() for value in code.co_consts
    ]
    return b"\0".join([code.co_code, *constants, *(name.encode() for name in code.co_names)])
