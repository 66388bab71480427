"""Tests for Python function steps: argument binding, import paths and worker processes."""

import functools
import math
import os
import signal
import subprocess
import sys
import textwrap
import time
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

import anyio
import anyio.to_thread
import psutil
import pytest

from coterie.engine.context import ExecutionContext
from coterie.engine.failures import Classifier, ConfigurationFailure, StepFailed, TemporaryFailure
from coterie.engine.functions.binding import (
    NO_ITEM,
    bind_arguments,
    find_references,
    get_parameters,
    resolve,
    resolve_arguments,
)
from coterie.engine.functions.location import fingerprint_function, get_import_path, load_function
from coterie.engine.functions.worker_pool import FunctionWorkerPool, WorkerCall
from coterie.engine.settings import EngineSettings
from coterie.engine.steps.executor import Resources
from coterie.sandbox.spawner import Spawner
from coterie_protocols.errors import UserError
from support.engine_processes import (
    PATH,
    backends,
    is_alive,
    make_execution_context,
    run_on_backend,
    wait_for_exit,
    wait_for_number,
)

# --- binding ---


def call_bound(function: Callable[..., Any], results: dict[str, Any], item: Any = NO_ITEM) -> Any:
    args, kwargs = bind_arguments(get_parameters(function), results, item)
    return function(*args, **kwargs)


def single(a: Any = 9) -> Any:
    return a


def pair(x: Any, row: Any) -> Any:
    return x, row


def test_results_bind_by_name_then_by_position() -> None:
    def two(a: int, b: int) -> tuple[int, int]:
        return a, b

    def mixed(first: int, fetch_rows: int, last: int) -> tuple[int, int, int]:
        return first, fetch_rows, last

    assert call_bound(two, {"x": 1, "y": 2}) == (1, 2)
    assert call_bound(two, {"b": 1, "a": 2}) == (2, 1)
    assert call_bound(two, {"b": 1, "x": 2}) == (2, 1)
    assert call_bound(mixed, {"fetch-rows": 1, "x": 2, "y": 3}) == (2, 1, 3)


def test_surplus_results_are_dropped() -> None:
    assert call_bound(lambda: "none", {"x": 1}) == "none"
    assert call_bound(top_level, {"z": 1, "y": 2}) == 2


def test_defaults_are_kept_unless_named() -> None:
    def function(a: int, limit: int = 10) -> tuple[int, int]:
        return a, limit

    assert call_bound(function, {"x": 1, "y": 2}) == (1, 10)
    assert call_bound(function, {"x": 1, "limit": 2}) == (1, 2)


def test_var_positional_receives_remaining_results() -> None:
    def function(a: int, b: int = 0, *rest: int, key: int = 5) -> tuple[int, int, tuple[int, ...], int]:
        return a, b, rest, key

    assert call_bound(function, {"x": 1, "y": 2, "z": 3, "u": 4}) == (1, 2, (3, 4), 5)
    assert call_bound(function, {"x": 1, "b": 2, "key": 3, "u": 4}) == (1, 2, (4,), 3)
    assert call_bound(function, {"x": 1}) == (1, 0, (), 5)
    assert call_bound(lambda *all_: all_, {"a": 1, "all_": 2}) == (1, 2)


def test_var_keyword_receives_remaining_results() -> None:
    def function(a: int, **rest: int) -> tuple[int, dict[str, int]]:
        return a, rest

    assert call_bound(function, {"x": 1, "load-rows": 2, "z": 3}) == (1, {"load_rows": 2, "z": 3})
    assert call_bound(function, {"x": 1, "a": 2}) == (2, {"x": 1})
    assert call_bound(function, {"x": 1, "y": 2}, item=0) == (0, {"x": 1, "y": 2})


def test_positional_only_and_keyword_only() -> None:
    def function(a: int, /, b: int, *, c: int) -> tuple[int, int, int]:
        return a, b, c

    assert call_bound(function, {"c": 3, "x": 1, "y": 2}) == (1, 2, 3)
    assert call_bound(function, {"a": 1, "c": 3, "y": 2}) == (1, 2, 3)

    def optional(a: int = 1, b: int = 2, /, c: int = 3, d: int = 4) -> tuple[int, int, int, int]:
        return a, b, c, d

    assert call_bound(optional, {"b": 20}) == (1, 20, 3, 4)
    assert call_bound(optional, {"d": 40}) == (1, 2, 3, 40)
    assert call_bound(optional, {}) == (1, 2, 3, 4)


def test_map_item_is_the_first_argument() -> None:
    assert call_bound(pair, {"y": 1}, item=0) == (0, 1)
    assert call_bound(single, {}, item=None) is None
    assert call_bound(pair, {"x": 1}, item=0) == (1, 0)
    assert call_bound(lambda: "none", {}, item=0) == "none"


def test_missing_arguments_are_named() -> None:
    def function(rows: int, limit: int, *, key: int) -> None: ...

    with pytest.raises(ConfigurationFailure, match="parameter 'limit' and 'key': set it in `args`"):
        call_bound(function, {"x": 1})
    with pytest.raises(ConfigurationFailure, match="'rows', 'limit' and 'key'"):
        call_bound(function, {})


def test_functions_without_a_signature_receive_all_results() -> None:
    assert bind_arguments(None, {"a": 1, "b": 2}, 0) == ((0, 1, 2), {})
    assert call_bound(len, {"fetch": [1, 2]}) == 2


def test_unhashable_callable() -> None:
    class Callable_:
        __hash__ = None

        def __call__(self, a: int) -> int:
            return a

    assert call_bound(Callable_(), {"x": 1}) == 1
    assert get_parameters(int.from_bytes) is not None


def test_references_are_resolved_at_any_depth() -> None:
    results = {"a": 1, "b": [2]}
    value = {"x": [{"$result": "a"}, {"y": {"$result": "b"}}], "z": {"$item": True}, "w": 5}
    assert resolve(value, results.__getitem__, item="i") == {"x": [1, {"y": [2]}], "z": "i", "w": 5}
    literal = {"$value": {"$result": "a", "deep": {"$result": "a"}}}
    assert resolve(literal, results.__getitem__) == {"$result": "a", "deep": 1}
    assert resolve({"$value": 3}, results.__getitem__) == 3
    assert find_references([value, literal]) == ["a", "b", "a"]
    assert resolve({"$result": "a", "more": 1}, results.__getitem__) == {"$result": "a", "more": 1}
    with pytest.raises(ConfigurationFailure, match="only available inside a map step"):
        resolve({"$item": True}, results.__getitem__)


def test_explicit_arguments_must_match_the_signature() -> None:
    def function(a: int, b: int = 0) -> None: ...

    nothing: dict[str, Any] = {}
    parameters = get_parameters(function)
    assert resolve_arguments(parameters, [1], {"b": {"$result": "x"}}, {"x": 2}.__getitem__) == ((1,), {"b": 2})
    with pytest.raises(ConfigurationFailure, match=r"cannot be called with .* arguments: too many"):
        resolve_arguments(parameters, [1, 2, 3], None, nothing.__getitem__)
    assert resolve_arguments(None, [1], None, nothing.__getitem__) == ((1,), {})


# --- location ---


def top_level(x: int) -> int:
    return x + 1


class Holder:
    @classmethod
    def made(cls) -> str:
        return cls.__name__

    def method(self) -> None: ...


class Decorated:
    """A wrapper that behaves like `@task`."""

    def __init__(self, fn: Callable[..., Any]) -> None:
        functools.update_wrapper(self, fn)
        self.fn = fn
        self.task_name = "decorated"

    def __call__(self, *args: Any) -> Any:
        return self.fn(*args)


@Decorated
def decorated(x: int) -> int:
    return x * 2


def test_import_paths() -> None:
    module = top_level.__module__
    assert get_import_path(top_level) == f"{module}:top_level"
    assert get_import_path(Holder.made) == f"{module}:Holder.made"
    assert get_import_path(decorated) == f"{module}:decorated"
    assert get_import_path(math.sqrt) == "math:sqrt"


def test_rejects_functions_that_cannot_be_imported() -> None:
    def inner() -> None: ...

    shadow: Any = functools.wraps(top_level)(single)
    cases: list[tuple[Any, str]] = [
        (lambda: 1, "it is a lambda"),
        (inner, "it is a nested function"),
        (Holder().method, "it is a bound method"),
        (functools.partial(top_level, 1), "not a module-level function"),
        (shadow, "refers to a different object"),
    ]
    for function, reason in cases:
        with pytest.raises(UserError, match=reason) as raised:
            get_import_path(function)
        assert "top level of a module" in raised.value.hint


def test_functions_defined_in_the_main_script(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    main = ModuleType("__main__")
    (tmp_path / "src" / "pkg").mkdir(parents=True)
    vars(main)["__file__"] = str(tmp_path / "src" / "pkg" / "etl.py")
    exec("def fetch(): pass", vars(main))
    monkeypatch.setitem(sys.modules, "__main__", main)
    fetch = vars(main)["fetch"]
    assert get_import_path(fetch) == "etl:fetch"
    assert get_import_path(fetch, tmp_path / "src") == "pkg.etl:fetch"
    assert get_import_path(fetch, tmp_path) == "pkg.etl:fetch"
    with pytest.raises(UserError, match="outside the source tree"):
        get_import_path(fetch, tmp_path / "src" / "other")
    vars(main)["__file__"] = str(tmp_path / "my.etl.py")
    with pytest.raises(UserError, match="its name contains a dot"):
        get_import_path(fetch)
    del vars(main)["__file__"]
    with pytest.raises(UserError, match="defined in an interactive session"):
        get_import_path(fetch)
    main.__spec__ = make_module_spec("pkg.etl.__main__")
    assert get_import_path(fetch) == "pkg.etl:fetch"


def make_module_spec(name: str) -> Any:
    from importlib.machinery import ModuleSpec

    return ModuleSpec(name, None)


def test_functions_are_found_in_the_source_tree(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])
    (tmp_path / "src").mkdir()
    (tmp_path / "src" / "found_here_e1.py").write_text(
        "def fetch(): return 1\nclass A:\n    def b(): return 2\nrows = 3"
    )
    (tmp_path / "broken_e1.py").write_text("import no_such_module_e1")
    assert load_function("found_here_e1:fetch", tmp_path)() == 1
    assert load_function("found_here_e1:A.b", tmp_path)() == 2
    for path, message in [
        ("found_here_e1:fetsh", "has no function fetsh; did you mean fetch?"),
        ("found_here_e1:zzz", "has no function zzz$"),
        ("found_here_e1:rows", "is a int, not a function"),
        ("none_e1:fetch", "cannot find module none_e1 in "),
        ("none_e1.deep:fetch", "cannot find module none_e1 in "),
        ("fetch", "expected module:function"),
    ]:
        with pytest.raises(ConfigurationFailure, match=message):
            load_function(path, tmp_path)
    with pytest.raises(ModuleNotFoundError, match="no_such_module_e1"):
        load_function("broken_e1:fetch", tmp_path)


def test_a_fingerprint_changes_with_the_code() -> None:
    scope: dict[str, Any] = {}
    exec("def a(x):\n    return [y for y in x]\ndef b(x):\n    return [y for y in x]\ndef c(x):\n    return 2", scope)
    assert fingerprint_function(scope["a"]) == fingerprint_function(scope["b"])
    assert fingerprint_function(scope["a"]) != fingerprint_function(scope["c"])
    assert fingerprint_function(top_level) != fingerprint_function(Holder.made)
    assert fingerprint_function(decorated) == fingerprint_function(decorated.fn)
    assert fingerprint_function(functools.cache(top_level)) == fingerprint_function(top_level)
    assert len(fingerprint_function(len)) == 64


# --- workers ---

MODULE = textwrap.dedent(
    """
    import dataclasses, os, sys, time
    from coterie.engine import context as _context

    def add(a, b=1):
        print("adding", a, b)
        print("to stderr", file=sys.stderr)
        return a + b

    def pid(): return os.getpid()
    def gather(*all): return list(all)
    def twice(x): return x * 2

    async def slow(a):
        import asyncio
        await asyncio.sleep(0.001)
        return a

    async def on_trio(a):
        import trio
        await trio.sleep(0.001)
        return [a, _context.current_context().step_id]
    on_trio.coterie_backend = "trio"

    loops = set()
    async def count_loops():
        import trio
        loops.add(trio.lowlevel.current_trio_token())
        return len(loops)
    count_loops.coterie_backend = "trio"

    def run_trio():
        import trio
        trio.run(trio.sleep, 0)

    async def on_other(): pass
    on_other.coterie_backend = "curio"

    class RowError(ValueError): pass
    def fail(): raise RowError("row 7")
    def refuse(): raise ConnectionRefusedError("connection refused")
    def leave(): sys.exit(75)
    def crash(): print("last words", flush=True); os.abort()
    def vanish(): os._exit(3)
    def odd(): return lambda: 1
    def large(): return "x" * 2_000_000
    def interrupt(): raise KeyboardInterrupt

    @dataclasses.dataclass
    class Row:
        name: str
    def model(): return Row("Ada")

    def known():
        here = _context.current_context()
        return {
            "ids": [here.workflow_id, here.execution_id, here.step_id, here.attempt], "inputs": here.inputs,
            "variables": here.variables, "data": here.step_data("before"), "ready": here.is_ready("one"),
            "errors": here.error_history(), "parallel": here.parallel_results("many"), "plan": here.plan,
            "env": os.environ["COTERIE_STEP_ID"], "dir": str(here.work_dir), "item": here.item,
        }
    def unknown():
        try:
            _context.current_context().step_data("missing")
        except KeyError as error:
            return f"unknown {error}"

    def wait(folder):
        import subprocess
        child = subprocess.Popen(["sleep", "1000"], start_new_session=True)
        try:
            open(folder + "/child", "w").write(f"{child.pid}\\n")
            open(folder + "/pid", "w").write(f"{os.getpid()}\\n")
            time.sleep(1000)
        finally:
            open(folder + "/finally", "w").write("done")
    """
)


class PoolHarness:
    """A worker pool with its own source tree."""

    def __init__(self, directory: Path, spawner: Spawner, workers: FunctionWorkerPool) -> None:
        self.directory = directory
        self._spawner = spawner
        self.workers = workers
        self.lines: list[str] = []

    async def call(
        self,
        function: str,
        results: dict[str, Any] | None = None,
        *,
        here: ExecutionContext | None = None,
        python: str | None = None,
        module: str = "jobs",
        **options: Any,
    ) -> Any:
        here = here or make_execution_context(results, source_dir=self.directory)
        call = WorkerCall(f"{module}:{function}", results or {}, here, python=python, **options)
        return await self.workers.call(self._spawner, call, self.lines.append)


def run_with_pool(
    backend: str,
    directory: Path,
    test: Callable[[PoolHarness], Any],
    settings: EngineSettings | None = None,
    seconds: float = 30,
) -> None:
    """Run `test` with a fresh worker pool, then shut the pool down."""
    (directory / "jobs.py").write_text(MODULE)
    settings = settings or EngineSettings(grace_s=0.5, env={"PATH": PATH}, result_bytes_max=1_000_000)

    async def main() -> None:
        async with anyio.create_task_group() as tasks:
            resources = Resources(tasks, settings)
            await test(PoolHarness(directory, await resources.get(Spawner), await resources.get(FunctionWorkerPool)))
            tasks.cancel_scope.cancel()

    run_on_backend(backend, main, seconds)


@pytest.mark.slow
@backends
def test_function_runs_in_a_worker_process(backend: str, tmp_path: Path) -> None:
    async def test(pool: PoolHarness) -> None:
        assert await pool.call("add", {"x": 2}) == 3
        assert pool.lines == ["adding 2 1", "to stderr"]
        assert await pool.call("add", args=[{"$result": "x"}], kwargs={"b": 5}, results={"x": 2}) == 7
        first = await pool.call("pid")
        assert first not in (os.getpid(), None)
        assert await pool.call("pid") == first
        assert await pool.call("gather", {"a": [1], "b": None}) == [[1], None]
        assert (await pool.call("model"))["json"] == {"name": "Ada"}
        child = make_execution_context(source_dir=tmp_path, item=21, index=0)
        assert await pool.call("twice", here=child) == 42

    run_with_pool(backend, tmp_path, test)


@pytest.mark.slow
@backends
def test_async_functions(backend: str, tmp_path: Path) -> None:
    async def test(pool: PoolHarness) -> None:
        assert await pool.call("slow", {"x": 2}) == 2
        assert await pool.call("on_trio", {"x": 2}) == [2, "one"]
        assert [await pool.call("count_loops") for _ in range(3)] == [1, 1, 1]
        await pool.call("run_trio")
        with pytest.raises(StepFailed, match="must be 'asyncio' or 'trio'"):
            await pool.call("on_other")

    run_with_pool(backend, tmp_path, test)


@pytest.mark.slow
@backends
def test_the_context_reaches_the_function(backend: str, tmp_path: Path) -> None:
    async def test(pool: PoolHarness) -> None:
        here = make_execution_context(
            {"before": {"rows": 2}, "many": [1, 2]}, source_dir=tmp_path, work_dir=tmp_path, attempt=2
        )
        assert await pool.call("known", here=here) == {
            "ids": ["flow", "run-1", "one", 2],
            "inputs": {"name": "Ada"},
            "variables": {"level": 3},
            "data": {"rows": 2},
            "ready": True,
            "errors": [{"step": "any", "attempt": 1}],
            "parallel": [1, 2],
            "plan": {"steps": ["before", "many"]},
            "env": "one",
            "dir": str(tmp_path),
            "item": None,
        }
        assert await pool.call("unknown") == "unknown 'missing'"

    run_with_pool(backend, tmp_path, test)


@pytest.mark.slow
@backends
def test_failures_keep_type_text_traceback_and_class(backend: str, tmp_path: Path) -> None:
    async def test(pool: PoolHarness) -> None:
        with pytest.raises(StepFailed, match=r"^row 7$") as raised:
            await pool.call("fail")
        failure = Classifier().classify(raised.value)
        assert failure.type_name == "RowError"
        assert failure.error_class == "failure"
        assert 'raise RowError("row 7")' in failure.detail
        assert "coterie/engine" not in failure.detail
        with pytest.raises(StepFailed) as raised:
            await pool.call("refuse")
        assert raised.value.error_class == "connection"
        with pytest.raises(StepFailed, match=r"sys.exit\(75\)") as raised:
            await pool.call("leave")
        assert raised.value.error_class == "temporary"
        with pytest.raises(StepFailed):
            await pool.call("interrupt")
        with pytest.raises(StepFailed, match="a function cannot be stored") as raised:
            await pool.call("odd")
        assert raised.value.error_class == "configuration"
        with pytest.raises(StepFailed, match="2000002 bytes of JSON, over the limit of 1000000"):
            await pool.call("large")
        with pytest.raises(StepFailed, match="cannot find module nowhere"):
            await pool.call("f", module="nowhere")
        assert await pool.call("twice", {"x": 2}) == 4
        assert pool.workers.idle == 1

    run_with_pool(backend, tmp_path, test)


@pytest.mark.slow
@backends
def test_worker_crash_fails_only_that_attempt(backend: str, tmp_path: Path) -> None:
    async def test(pool: PoolHarness) -> None:
        with pytest.raises(TemporaryFailure, match=r"died during the call: signal 6 \(SIGABRT\)") as raised:
            await pool.call("crash")
        assert raised.value.detail == "last words"
        assert pool.lines == ["last words"]
        with pytest.raises(TemporaryFailure, match="exit code 3"):
            await pool.call("vanish")
        killed = await pool.call("pid")
        os.kill(killed, signal.SIGKILL)
        await anyio.to_thread.run_sync(wait_for_exit, killed)
        assert await pool.call("twice", {"x": 2}) == 4

    run_with_pool(backend, tmp_path, test)


@pytest.mark.slow
@backends
def test_cancellation_kills_the_worker_and_its_children(backend: str, tmp_path: Path) -> None:
    async def test(pool: PoolHarness) -> None:
        start = time.monotonic()
        pids: list[int] = []
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(pool.call, "wait", {"folder": str(tmp_path)})
            pids = [await anyio.to_thread.run_sync(wait_for_number, tmp_path / name) for name in ("child", "pid")]
            tasks.cancel_scope.cancel()
        assert not any(is_alive(pid) for pid in pids)
        assert (tmp_path / "finally").read_text() == "done"
        assert time.monotonic() - start < 60
        assert pool.workers.idle == 0
        assert await pool.call("twice", {"x": 2}) == 4

    run_with_pool(backend, tmp_path, test)


@pytest.mark.slow
def test_worker_count_is_bounded_and_idle_workers_are_evicted(tmp_path: Path) -> None:
    other = tmp_path / "other"
    other.mkdir()
    (other / "jobs.py").write_text(MODULE)

    async def test(pool: PoolHarness) -> None:
        pids: set[int] = set()

        async def record_pid() -> None:
            pids.add(await pool.call("pid"))

        async with anyio.create_task_group() as tasks:
            for _ in range(6):
                tasks.start_soon(record_pid)
        assert len(pids) <= 2
        assert pool.workers.idle == len(pids)
        await pool.call("pid", here=make_execution_context(source_dir=other))
        assert pool.workers.idle == 2
        assert sum(is_alive(pid) for pid in pids) == 1

    settings = EngineSettings(grace_s=0.5, env={"PATH": PATH}, max_concurrent_tasks=2)
    run_with_pool("trio", tmp_path, test, settings)


@pytest.mark.slow
@backends
def test_idle_workers_end(backend: str, tmp_path: Path) -> None:
    async def test(pool: PoolHarness) -> None:
        pid = await pool.call("pid")
        await anyio.to_thread.run_sync(wait_for_exit, pid)
        assert pool.workers.idle == 0
        assert await pool.call("pid") != pid

    run_with_pool(backend, tmp_path, test, EngineSettings(env={"PATH": PATH}, worker_idle_s=0.05))


def test_unusable_interpreter_is_reported(tmp_path: Path) -> None:
    broken = tmp_path / "python"
    broken.write_text("#!/bin/sh\necho 'no interpreter' >&2\nexit 9\n")
    broken.chmod(0o755)

    async def test(pool: PoolHarness) -> None:
        with pytest.raises(ConfigurationFailure, match=r"cannot be run with /none: .*No such file"):
            await pool.call("pid", python="/none")
        with pytest.raises(ConfigurationFailure, match="it exited with exit code 9") as raised:
            await pool.call("pid", python=str(broken))
        assert raised.value.detail == "no interpreter"
        with pytest.raises(ConfigurationFailure, match="cannot pass an argument that is not JSON"):
            await pool.call("twice", {"x": object()})

    run_with_pool("trio", tmp_path, test)


def test_interpreter_startup_times_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.engine.functions.worker_handle.START_S_MAX", 0.1)
    hanging = tmp_path / "python"
    hanging.write_text("#!/bin/sh\nexec sleep 1000\n")
    hanging.chmod(0o755)

    async def test(pool: PoolHarness) -> None:
        with pytest.raises(TemporaryFailure, match="did not start within"):
            await pool.call("pid", python=str(hanging))

    run_with_pool("trio", tmp_path, test)


def test_other_interpreter_can_import_this_package(tmp_path: Path) -> None:
    python = tmp_path / "other-python"
    python.write_text(f'#!/bin/sh\nexec {sys.executable} -S "$@"\n')  # without site-packages
    python.chmod(0o755)

    async def test(pool: PoolHarness) -> None:
        assert await pool.call("twice", {"x": 2}, python=str(python)) == 4
        assert (await pool.call("model", python=str(python)))["json"] == {"name": "Ada"}

    run_with_pool("trio", tmp_path, test)


@pytest.mark.slow
def test_user_modules_take_precedence_but_cannot_shadow_coterie(tmp_path: Path) -> None:
    (tmp_path / "coterie").mkdir()
    (tmp_path / "coterie" / "__init__.py").write_text("raise RuntimeError('hidden')")
    (tmp_path / "colorsys.py").write_text("own = True")
    module = MODULE + "\ndef own():\n    import colorsys\n    return colorsys.own\n"

    async def test(pool: PoolHarness) -> None:
        (tmp_path / "jobs.py").write_text(module)
        assert await pool.call("own") is True

    run_with_pool("trio", tmp_path, test)


ENGINE = textwrap.dedent(
    """
    import anyio, sys
    from pathlib import Path
    sys.path[:0] = [sys.argv[2]]
    from support.engine_processes import make_execution_context
    from coterie.engine.functions.worker_pool import WorkerCall, FunctionWorkerPool
    from coterie.engine.settings import EngineSettings
    from coterie.sandbox.spawner import Spawner
    from coterie.engine.steps.executor import Resources

    async def main():
        folder = Path(sys.argv[1])
        async with anyio.create_task_group() as tasks:
            resources = Resources(tasks, EngineSettings(env={"PATH": "/usr/bin:/bin"}))
            call = WorkerCall("jobs:wait", {"folder": str(folder)}, make_execution_context(source_dir=folder))
            workers = await resources.get(FunctionWorkerPool)
            await workers.call(await resources.get(Spawner), call, print)

    anyio.run(main, backend="asyncio")
    """
)


@pytest.mark.slow
def test_workers_die_with_an_engine_that_is_killed(tmp_path: Path) -> None:
    (tmp_path / "jobs.py").write_text(MODULE)
    engine = subprocess.Popen([sys.executable, "-c", ENGINE, str(tmp_path), str(Path(__file__).parents[2])])
    pids = [wait_for_number(tmp_path / name) for name in ("child", "pid")]
    pids.append(psutil.Process(pids[1]).ppid())
    engine.kill()
    engine.wait()
    for pid in pids:
        wait_for_exit(pid)
