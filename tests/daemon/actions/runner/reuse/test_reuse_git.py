"""A job provides no result if any of its programs has read the refs or the history of a checkout."""

from dataclasses import replace
from pathlib import Path
from typing import Final

import pytest

from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie.source.tree import pack_for_run
from support.container_engine import IMAGE, require_container_engine
from support.git_repository import WorkTree
from support.reuse_harness import MAIN, SETTINGS, Machine, build

pytestmark = pytest.mark.slow

CHECKOUT: Final = "- uses: actions/checkout@v4\n"
NESTED: Final = CHECKOUT + "  with: {path: a/b}\n"
IGNORE: Final = "env: {COTERIE_REUSE: ignore-git}"
READ: Final = "it read Git's refs or history (COTERIE_REUSE: ignore-git allows that)"


async def find_obstacle(directory: Path, steps: str, job: str = "", level: str = "auto") -> str:
    work, machine = WorkTree.create(directory / "work"), Machine(directory)
    work.commit({"branch.sh": "git branch --show-current", "lock": "1"})
    pack_for_run(directory / "work", directory / "source.tar", [], for_others=True)
    source = machine.blobs.put_file(directory / "source.tar")
    settings = replace(SETTINGS, isolation=IsolationSettings(level))
    inputs = replace(build(steps, job=job).with_git(ref=MAIN), source=source, settings=settings)
    return (await machine.provide(inputs)).reuse.obstacle


@pytest.mark.parametrize(
    ("steps", "job", "obstacle"),
    [
        (CHECKOUT + "- run: sh branch.sh", "", READ),
        (CHECKOUT + "- run: cat .git/refs/heads/*", "", READ),
        (CHECKOUT + "- run: cksum .git/objects/pack/*.pack", "", READ),
        (CHECKOUT + "- run: mv .git moved; cat moved/config > /dev/null", "", READ),
        (CHECKOUT + NESTED + "- run: cat a/b/.git/HEAD", "", READ),
        (CHECKOUT + "- run: cat .git/HEAD\n" + CHECKOUT, "", READ),
        (CHECKOUT + CHECKOUT + "- run: cat .git/HEAD", "", READ),
        (CHECKOUT + NESTED + "- run: find . > list; echo ${{ hashFiles('**/lock') }} git log; rm -rf .git", "", ""),
        ("- run: git init -q; git status", "", ""),
        (CHECKOUT + "- run: git status", IGNORE, ""),
        (CHECKOUT + "- run: git status; cat $GITHUB_EVENT_PATH", IGNORE, "it read the event file"),
        (CHECKOUT + f"- run: git status\n  {IGNORE}\n- run: 'true'", "", ""),
        (CHECKOUT + f"- run: git status\n- run: 'true'\n  {IGNORE}", "", READ),
        (CHECKOUT + f"- run: git pack-refs --all\n  {IGNORE}\n- run: cat .git/packed-refs", "", READ),
    ],
)
async def test_reads_of_git_are_observed(tmp_path: Path, steps: str, job: str, obstacle: str) -> None:
    assert await find_obstacle(tmp_path, steps, job) == obstacle


async def test_a_repository_that_cannot_be_watched_counts_as_read(tmp_path: Path) -> None:
    steps = "- run: mkdir real; ln -s real a\n" + NESTED
    assert "could not observe" in await find_obstacle(tmp_path, steps, level="host")


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("before", "script", "obstacle"),
    [
        ("true", "test ! -e .git", ""),
        ("printf '#!/bin/sh\\necho git version 2.20.0' > /bin/git; chmod +x /bin/git", "test -e .git", ""),
        ("printf '#!/bin/sh\\necho git version 2.20.0' > /bin/git; chmod +x /bin/git", "cat .git/HEAD", READ),
    ],
)
async def test_reads_in_a_container(tmp_path: Path, before: str, script: str, obstacle: str) -> None:
    require_container_engine()
    steps = f"- run: |\n    {before}\n{CHECKOUT}- run: {script}"
    assert await find_obstacle(tmp_path, steps, f"container: {IMAGE}") == obstacle
