"""Tests the prediction of the caches that the jobs of a run will restore."""

from coterie.cluster.runs.large_inputs import predict_caches
from coterie_protocols.clock.ops import Cache
from coterie_protocols.formats.unixfs import compute_file_cid
from protocols.builders import spec, submit


def test_prediction_is_the_newest_cache_of_each_job_in_the_first_readable_scope() -> None:
    saved = [  # newest first
        ("main", "deps", "build"),
        ("branch", "deps", "build"),
        ("branch", "deps", "build"),
        ("main", "tools", "build"),
        ("main", "deps", "test (linux)"),
        ("unrelated", "other", "build"),
        ("main", "deps", "docs"),
    ]
    caches = [
        (Cache("key", version, scope, compute_file_cid(bytes([size])), size), task)
        for size, (scope, version, task) in enumerate(saved)
    ]
    op = submit(spec("build"), spec("test (...)", job="test", deferred=True))
    predicted = predict_caches(caches, ("branch", "main"), op)
    assert [(item.size_bytes, item.task) for item in predicted] == [(1, "build"), (3, "build"), (4, "test (linux)")]
