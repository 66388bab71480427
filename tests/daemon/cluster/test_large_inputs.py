"""Tests the prediction of the caches that the jobs of a run will restore."""

from coterie.cluster.runs.large_inputs import predict_caches, predict_reads, share_caches
from coterie_protocols.clock.ops import Cache
from coterie_protocols.clock.placement import ExpectedRead, LargeInput
from coterie_protocols.formats.unixfs import compute_file_cid
from coterie_protocols.workflow.planning.plan import plan_workflow
from protocols.builders import spec, submit

WORKFLOW = """
on: workflow_dispatch
jobs:
  test:
    runs-on: linux
    strategy: {matrix: {node: [20, 22], shard: [1, 2]}}
    steps: [{uses: actions/setup-node@v4, with: {cache: npm, node-version: "${{ matrix.node }}"}}]
  build:
    runs-on: linux
    steps: [{uses: actions/cache@v4, with: {path: c, key: "c-${{ github.sha }}"}}]
  pack:
    runs-on: linux
    needs: build
    steps:
      - {uses: actions/cache/restore@v4, with: {path: c, key: "c-${{ github.sha }}"}}
      - {uses: actions/download-artifact@v4, with: {name: dist}}
      - {uses: actions/download-artifact@v4, with: {name: old, run-id: 1}}
      - {uses: actions/download-artifact@v4}
  report:
    runs-on: linux
    needs: build
    steps: [{run: "true"}]
"""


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


def test_jobs_with_the_same_cache_steps_share_a_prediction() -> None:
    predicted = [LargeInput(compute_file_cid(b""), size, task) for size, task in enumerate(("test (20, 1)", "build"))]
    shared = {item.task: item.size_bytes for item in share_caches(predicted, plan_workflow("ci.yml", WORKFLOW).jobs)}
    assert shared == {"test (20, 1)": 0, "test (20, 2)": 0, "build": 1, "pack": 1}


def test_reads_are_the_downloads_of_jobs_with_needs() -> None:
    reads = [ExpectedRead("pack", *read) for read in (("cache", "c-*"), ("artifact", "dist"), ("artifacts", "*"))]
    assert list(predict_reads(plan_workflow("ci.yml", WORKFLOW).jobs)) == reads
