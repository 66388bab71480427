"""The code of release 0.7.0 and the current code store and restore each other's states."""

import os
import subprocess
from pathlib import Path

import pytest

from bench.installations import RELEASE_COMMITS, ROOT, install_versions

COPY = """
import sys
from pathlib import Path
import trio, trio.testing
from coterie.features.state.database import StateDatabase
from coterie.features.state.snapshots import Snapshot, StateDirectory
from coterie.features.state.transfer import Channel, TreeReceiver, send_tree

async def copy(source, target, root):
    near, far = map(Channel, trio.testing.memory_stream_pair())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(TreeReceiver(far, target).receive, root)
        await send_tree(near, source)

for step in sys.argv[1:]:
    action, name, other = step.split()
    database, directory = StateDatabase(Path(f"{name}.db")), StateDirectory(Path.cwd(), (other,))
    if action == "restore":
        directory.create()
        directory.restore(Snapshot(database.list_records()[0].decode(), 0, 0), database)
    else:
        if action == "save":
            root = directory.take_snapshot(lambda _: False, database).root
        else:
            source = StateDatabase(Path(f"{other}.db"))
            root = source.list_records()[0].decode()
            trio.run(copy, source, database, root)
        database.replace_save("", bytes.fromhex(root), root.encode())
    database.close()
"""


def has_release() -> bool:
    command = ["git", "-C", ROOT, "cat-file", "-e", RELEASE_COMMITS["0.7.0"]]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def describe(top: Path) -> dict:
    return {path.name: (path.lstat().st_mode, path.is_file() and path.read_bytes()) for path in top.iterdir()}


@pytest.mark.skipif(not has_release(), reason="needs the repository's history")
def test_modes_and_holes_pass_through_the_previous_release(tmp_path: Path) -> None:
    new, old = install_versions(tmp_path, "0.7.0")
    work = tmp_path / "work"
    states = ("file", "link", "directory")  # the type of the first entry, which carries the mode
    for name in states:
        (work / name).mkdir(mode=0o700, parents=True)
        with (work / name / "sparse").open("wb") as file:
            os.pwrite(file.fileno(), b"data", 300_000)
            file.truncate(5_000_001)
    (work / "link" / "a").symlink_to("sparse")
    (work / "directory" / "a").mkdir()

    def run(installation, *steps: str) -> None:
        arguments = [step.replace("*", name) for name in states for step in steps]
        subprocess.run([installation.python, "-I", "-c", COPY, *arguments], cwd=work, check=True, umask=0o022)

    run(new, "save * *")
    run(old, "receive *-held *", "restore *-held *-old", "save *-resaved *-old")
    run(new, "restore *-held *-back", "restore *-resaved *-new")
    for name in states:
        for copy in ("old", "back", "new"):
            assert (work / f"{name}-{copy}").stat().st_mode & 0o777 == 0o700
            assert describe(work / f"{name}-{copy}") == describe(work / name)
