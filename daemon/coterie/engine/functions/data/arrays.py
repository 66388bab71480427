"""The arrays and scalars of NumPy, in its `.npy` format without pickles, and Arrow's tables, in its IPC format."""

import sys
from importlib import import_module
from io import BytesIO
from typing import Any, Final

from coterie.engine.functions.data import Builders, Description

SAFE_ARROW_VERSION: Final = (14, 0, 1)
"""Earlier ones unpickle the extension types of a table that they read (CVE-2023-47248)."""


def describe(value: Any) -> Description | None:
    library = type(value).__module__.partition(".")[0]
    if library == "numpy":
        return _describe_numpy(sys.modules[library], value)
    if library == "pyarrow":
        return _describe_arrow(sys.modules[library], value)
    return None


def _describe_numpy(numpy: Any, value: Any) -> Description | None:
    is_scalar = isinstance(value, numpy.generic)
    if not is_scalar and type(value) is not numpy.ndarray:
        return None
    if value.dtype == object:
        return "numpy.objects", [list(value.flat), value.shape]
    if value.dtype.hasobject:
        return None
    file = BytesIO()
    numpy.save(file, value, allow_pickle=False)
    return "numpy.scalar" if is_scalar else "numpy.array", [file.getvalue()]


def _describe_arrow(arrow: Any, value: Any) -> Description | None:
    if isinstance(value, arrow.Array):
        return "arrow.array", [arrow.record_batch([value], names=["values"])]
    if isinstance(value, arrow.ChunkedArray):
        return "arrow.column", [arrow.table({"values": value})]
    if not isinstance(value, arrow.Table | arrow.RecordBatch):
        return None
    file = BytesIO()
    with arrow.ipc.new_stream(file, value.schema) as writer:
        writer.write(value)
    return "arrow.table" if isinstance(value, arrow.Table) else "arrow.batch", [file.getvalue()]


def _load_array(data: bytes) -> Any:
    return import_module("numpy.lib.format").read_array(BytesIO(data), allow_pickle=False)


def _build_objects(entries: list[Any], shape: tuple[int, ...]) -> Any:
    return import_module("numpy").fromiter(entries, object, len(entries)).reshape(shape)


def _load_table(data: bytes) -> Any:
    table = _open_stream(data).read_all()
    table.validate(full=True)  # Arrow trusts the offsets in its buffers
    return table


def _load_batch(data: bytes) -> Any:
    batch = _open_stream(data).read_next_batch()
    batch.validate(full=True)
    return batch


def _open_stream(data: bytes) -> Any:
    arrow = import_module("pyarrow")
    if tuple(map(int, arrow.__version__.split(".")[:3])) < SAFE_ARROW_VERSION:
        raise ImportError("pyarrow before 14.0.1 can run code from a table; upgrade it")
    return arrow.ipc.open_stream(data)


BUILDERS: Final[Builders] = {
    "numpy.array": _load_array,
    "numpy.scalar": lambda data: _load_array(data)[()],
    "numpy.objects": _build_objects,
    "arrow.table": _load_table,
    "arrow.batch": _load_batch,
    "arrow.array": lambda batch: batch.column(0),
    "arrow.column": lambda table: table.column(0),
}
