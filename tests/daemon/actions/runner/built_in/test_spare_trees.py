"""Tests that a source tree without Git history is the same from a spare copy as from its archive."""

from pathlib import Path

import pytest

from coterie_protocols.encoding import Cid
from support.spare_harness import SpareHarness, select_report, used_spare

pytestmark = pytest.mark.slow

FILES = {"large": "x" * 300_000, "deep/er/é file": "first", "deep/other": "other"}
STEPS = r"""
- run: touch -d "$(date -Ins -d "-0.02 seconds")" "$RUNNER_TEMP/before"; {before}
- uses: actions/checkout@v4
  with: {{{inputs}}}
- run: |
    test -z "$(find . -mindepth 1 ! -newer "$RUNNER_TEMP/before")"
    echo BEGIN
    find . -printf '%p %M %U:%G %n\n' | sort
    find . -type f -exec md5sum {{}} + | sort -k2
    ls "${{GITHUB_EVENT_PATH%/*}}" | grep spare || true
    echo END
    find . -type f -exec truncate -s 1 {{}} +; touch left-behind
"""


async def report(harness: SpareHarness, source: Cid, before: str = "true", inputs: str = "") -> list[str]:
    return await harness.run_job(STEPS.format(before=before, inputs=inputs), source=source)


@pytest.mark.parametrize(
    ("before", "inputs", "is_used"),
    [("true", "", True), ("true", "path: a/b", True), ("touch mine", "", False), ("touch mine", "clean: false", False)],
)
async def test_a_spare_equals_an_extraction_and_has_nothing_of_an_earlier_job(
    tmp_path: Path, before: str, inputs: str, is_used: bool
) -> None:
    harness = SpareHarness(tmp_path)
    source = harness.store_tree(FILES)
    cold = await report(harness, source, before, inputs)
    for _ in range(2):
        await harness.preparer.prepare_all()
        warm = await report(harness, source, before, inputs)
        assert used_spare(warm) == is_used
        assert select_report(warm) == select_report(cold)


async def test_a_changed_tree_replaces_the_spare_and_does_not_use_it(tmp_path: Path) -> None:
    harness = SpareHarness(tmp_path)
    first, second = harness.store_tree(FILES), harness.store_tree({**FILES, "deep/other": "OTHER"})
    old = await report(harness, first)
    await harness.preparer.prepare_all()
    cold = await report(harness, second)
    assert not used_spare(cold)
    assert select_report(cold) != select_report(old)
    await harness.preparer.prepare_all()
    await harness.jobs.spares.trim(harness.bytes_max)
    assert len(harness.list_directories()) == 1
    warm = await report(harness, second)
    assert used_spare(warm)
    assert select_report(warm) == select_report(cold)
