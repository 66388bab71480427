"""How functions reach a worker, and how their results reach a caller who loads no pickle."""

import base64
import json
import os
import pickle
import sys
from argparse import Namespace
from email.utils import formatdate
from functools import wraps
from importlib import import_module
from io import BytesIO
from pathlib import Path
from types import FunctionType, SimpleNamespace

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie import ItemFailed
from coterie.client.item_failure import build_item_failure
from coterie.client.received_values import ValueReceiver
from coterie.engine.functions.archives import Archives
from coterie.engine.functions.by_value import CodePickler
from coterie.engine.functions.global_values import find_changed_globals, measure_globals
from coterie.engine.functions.result_formats import ResultFormat, encode_result
from coterie.engine.functions.values import DATA, decode_value, encode_value, get_builders, to_json_or_document
from coterie.engine.functions.worker import _encode_failure
from coterie.system.wall_clock import unix_ms
from support.mapped_functions import CASES, FRAME, Color, Page, assert_same, build_frame, call_locally

RECEIVER = ValueReceiver(Archives(Path, Path("unused")))
KEY = "hunter2-" + "key"
OPTIONS = Namespace(scale=1, output="a")
MODEL = None
HERE = Path(__file__).parent / "data"


class Opaque:
    def __reduce__(self):
        return os.getpid, ()


def transfer(value, result_format: ResultFormat):
    return json.loads(json.dumps(encode_result(value, result_format), allow_nan=False))


@pytest.mark.parametrize("name", CASES)
def test_the_result_of_an_ordinary_function_is_rebuilt_without_a_pickle(name: str) -> None:
    for result in call_locally(*CASES[name]) if name != "async" else [0]:
        assert_same(RECEIVER.decode(transfer(result, ResultFormat.EXACT)), result)


@pytest.mark.parametrize("value", [build_frame(3), FRAME, np.float32(1.5), np.array([Color.RED]), Page(np.ones(2), 1)])
def test_a_later_step_gets_the_same_value(value) -> None:
    assert_same(decode_value(transfer(value, ResultFormat.TABLES)), value)


def test_a_workflow_returns_json_with_arrays_and_tables() -> None:
    value = {"shape": (2, 3), "page": Page(np.ones(2), Color.RED), "frame": FRAME, "mean": np.float32(1)}
    document = transfer(value, ResultFormat.TABLES)
    received = RECEIVER.to_json(document)
    assert received["shape"] == [2, 3]
    assert received["page"]["color"] == 1
    assert_same([received["page"]["title"], received["frame"], received["mean"]], [np.ones(2), FRAME, np.float32(1)])
    assert to_json_or_document(document)["mean"] == 1.0


@pytest.mark.parametrize("result_format", ResultFormat)
def test_only_the_value_that_needs_a_pickle_stays_encoded(result_format: ResultFormat) -> None:
    document = transfer([b"a", Opaque()], result_format)
    assert to_json_or_document(document)[0] == "YQ=="
    with pytest.warns(UserWarning, match="stays encoded"):
        assert RECEIVER.decode(document) == [b"a", document[1]]
    with pytest.warns(UserWarning, match="stays encoded"):
        assert RECEIVER.to_json(document) == ["YQ==", document[1]]


def test_a_cycle_is_pickled() -> None:
    page = Page("a", Color.RED)
    page.links += [page, page]
    with pytest.warns(UserWarning, match="stays encoded"):
        assert RECEIVER.decode(transfer(page, ResultFormat.EXACT)).title == "a"


def save_objects() -> bytes:
    file = BytesIO()
    np.save(file, np.array([Opaque()]))
    return file.getvalue()


@pytest.mark.parametrize(
    "parts",
    [
        ["numpy.array", [save_objects()]],
        ["dataclass", ["subprocess", "Popen", {}]],
        ["dataclass", ["this", "anything", {}]],
        ["enum", ["os", "system", "true"]],
        ["bytearray", [10**12]],
    ],
)
def test_another_machine_cannot_run_code_in_the_caller(parts) -> None:
    document = {DATA: encode_value(parts, pickle.dumps)}
    with pytest.warns(UserWarning, match="stays encoded"):
        assert RECEIVER.decode(document) == document
    assert "this" not in sys.modules


@pytest.mark.filterwarnings("ignore")
@given(
    st.sampled_from(sorted(get_builders())),
    st.lists(st.none() | st.integers(-9, 9) | st.text(max_size=4) | st.binary(max_size=20) | st.just([]), max_size=4),
)
def test_malformed_data_spoils_only_itself(kind: str, parts) -> None:
    assert RECEIVER.decode([{DATA: [kind, encode_value(parts, pickle.dumps)]}, 1])[1] == 1


def test_the_globals_of_a_module_do_not_travel_with_its_closure() -> None:
    suffix = "!"
    pickler = CodePickler()
    document = pickler.pickle(lambda: KEY + suffix)
    assert KEY.encode() not in base64.b64decode(document["$python:pickle"])
    assert decode_value(document)() == KEY + suffix
    assert pickler.has_code


def test_the_open_of_a_notebook_needs_no_ipython() -> None:
    wrapper = wraps(open)(FunctionType(read_scale.__code__, {"__name__": "IPython.core.interactiveshell"}))
    assert pickle.loads(CodePickler().dump(wrapper)) is open


def test_importable_values_need_no_particular_python() -> None:
    pickler = CodePickler()
    pickler.dump([Page("a", Color.RED), build_frame(3), np.ones(1), len, build_frame, type(None)])
    assert not pickler.has_code


def read_scale():
    return [OPTIONS.scale for _ in range(2)]


def use_globals():
    global MODEL
    MODEL = MODEL or "loaded"
    return read_scale(), KEY, HERE, os.sep


def name_changed(checksums, tree):
    return {path.partition(":")[2] for path in find_changed_globals(checksums, tree)}


def test_only_globals_that_really_differ_on_another_machine_are_found(tmp_path, monkeypatch) -> None:
    text = f"""
import logging, os, re, tempfile, threading, urllib.request, pandas
from pathlib import Path
SAME = (logging.getLogger(__name__), threading.Lock(), re.compile("a"), urllib.request.build_opener())
LOG, LOCK, PATTERN, SESSION = SAME
HERE, DATA = os.path.dirname(__file__), Path(__file__).resolve().parent / "data"
CACHE, SCRATCH = Path.home() / ".cache", tempfile.gettempdir() + "/scratch"
FIXED = "{tmp_path}/here/home/fixed"
MODEL, TABLE, OTHER_TABLE = None, pandas.DataFrame([1]), pandas.DataFrame([1])
def work(): return SAME, LOG, LOCK, PATTERN, SESSION, HERE, DATA, CACHE, SCRATCH, FIXED, MODEL, TABLE, OTHER_TABLE
"""

    def load(machine: Path, spelling: str):
        (machine / "tree").mkdir(parents=True)
        (machine / "tree" / "usual.py").write_text(text)
        monkeypatch.setenv("HOME", str(machine / "home"))
        monkeypatch.setattr("tempfile.tempdir", str(machine / ("home/tmp" if spelling == "tree" else "tmp")))
        monkeypatch.syspath_prepend(f"{machine}/{spelling}")
        sys.modules.pop("usual", None)
        return import_module("usual")

    module = load(tmp_path / "here", "tree/../tree")
    module.MODEL = object()
    module.OTHER_TABLE *= 2
    checksums = measure_globals(module.work, tmp_path / "here/tree")
    load(tmp_path / "there", "tree")
    assert name_changed(checksums, tmp_path / "there/tree") == {"MODEL", "OTHER_TABLE"}
    del sys.modules["usual"]


def test_only_the_plain_globals_that_a_function_reads_are_compared(monkeypatch) -> None:
    tree = Path(__file__).parent
    checksums = measure_globals(use_globals, tree)
    assert {name.partition(":")[2] for name in checksums} == {"OPTIONS.scale", "KEY", "HERE"}
    assert max(map(max, checksums.values())) < 2**16
    assert set(measure_globals(use_globals, tree, ["OPTIONS", f"{__name__}.KEY"])) == {f"{__name__}:HERE"}
    monkeypatch.setitem(globals(), "HERE", Path("/elsewhere/data"))
    monkeypatch.setitem(globals(), "OPTIONS", Namespace(scale=10, output="b"))
    monkeypatch.delitem(globals(), "KEY")
    assert name_changed(checksums, Path("/elsewhere")) == {"OPTIONS.scale", "KEY"}


def test_values_that_callables_have_got_at_the_import_are_compared(tmp_path, monkeypatch) -> None:
    text = """
import functools, operator, os
from coterie import task
SCALE = int(os.environ["SCALE"])
by_partial = functools.partial(operator.mul, SCALE)
by_closure = (lambda factor: lambda number: factor * number)(SCALE)
def unchanged(number, factor=1): return number
@task
def work(number, factor=SCALE): return by_partial(number), by_closure(number), unchanged(number)
"""
    (tmp_path / "bound_values.py").write_text(text)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("SCALE", "10")
    checksums = measure_globals(import_module("bound_values").work.fn, tmp_path)
    monkeypatch.setenv("SCALE", "1")
    del sys.modules["bound_values"]
    assert name_changed(checksums, tmp_path) == {"work", "by_partial", "by_closure"}
    del sys.modules["bound_values"]


@pytest.mark.parametrize(
    ("headers", "seconds"),
    [
        ({"Retry-After": "1.5"}, 1.5),
        ({"retry-after": "2", "retry-after-ms": "1250.5"}, 1.2505),
        ({"Retry-After": "Mon, 04 Jan 2027 10:00:08 GMT", "Date": "Mon, 04 Jan 2027 10:00:00 GMT"}, 8),
        ({"Retry-After": "nan"}, None),
    ],
)
def test_a_worker_reads_each_form_of_retry_after(headers, seconds) -> None:
    error = RuntimeError()
    error.response = SimpleNamespace(status_code=429, headers=headers)
    assert json.loads(_encode_failure(error))["failed"].get("retry_after_s") == seconds


def test_a_worker_compares_a_date_with_its_own_clock_if_the_server_names_none() -> None:
    error = RuntimeError()
    error.response = SimpleNamespace(status_code=429, headers={"Retry-After": formatdate(unix_ms() / 1000 + 600)})
    assert 500 < json.loads(_encode_failure(error))["failed"]["retry_after_s"] <= 600


@pytest.mark.parametrize("kind", [KeyError, FileNotFoundError, UnicodeDecodeError, MemoryError, ImportError])
def test_a_failed_item_can_be_caught_as_locally(kind) -> None:
    failure = build_item_failure(3, "url", "two", "error", {"type": kind.__name__, "traceback": "line\x1b[2J"})
    assert isinstance(failure, ItemFailed)
    assert isinstance(failure, kind)
    assert str(failure) == "item 3 ('url') failed on two: error\n\nline"


@pytest.mark.parametrize("name", ["StopIteration", "SystemExit", "ExceptionGroup", "eval"])
def test_another_machine_cannot_end_the_callers_loop(name: str) -> None:
    assert type(build_item_failure(0, 0, "two", "error", {"type": name})) is ItemFailed
