"""Every use of a source file is noticed, or else the answer is that any file can have been used."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from coterie.lists.opened import UNOBSERVED, decode_names
from coterie.tries import open_watch
from coterie.tries.open_watch import OpenWatch

NAMES = ("README", "input", "src/a.py", "src/deep/b", "src/__pycache__/a.cpython-311.pyc")


@pytest.fixture
def top(tmp_path):
    for name in NAMES:
        (tmp_path / "top" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "top" / name).touch()
    return tmp_path / "top"


@pytest.fixture
def start(top):
    watches = []

    def start():
        watches.append(OpenWatch(top, lambda name: name == "input"))
        watches[-1].watch(top)
        return watches[-1]

    yield start
    for watch in watches:
        watch.stop()


def list_opened(watch):
    return decode_names(watch.list_from(0))


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("ls -lR; cat input; echo >new; cat new", set()),
        ("cat src/a.py", {"src/a.py"}),
        ("cat src/__pycache__/*", {"src/a.py", "src/__pycache__/a.cpython-311.pyc"}),
        ("rm README", {"README"}),
        ("mv README src", {"README"}),
        ("echo >new; mv new README", {"README"}),
        ("ln README ../link", {"README"}),
        ("mv src/deep elsewhere", {"src/deep/b"}),
    ],
)
def test_uses(top, start, script, expected):
    watch = start()
    subprocess.run(["sh", "-ec", script], cwd=top, check=True, capture_output=True)
    assert list_opened(watch) == expected


def test_a_link_counts_with_its_file_or_else_from_the_start(top, start):
    links = {"near": "src/a.py", "far": "near", "unused": "README", "directory": "src", "outside": "/", "loop": "loop"}
    for name, target in links.items():
        (top / name).symlink_to(target)
    watch = start()
    assert list_opened(watch) == {"directory", "outside", "loop"}
    (top / "far").read_bytes()
    assert list_opened(watch) == {"directory", "outside", "loop", "far", "near", "src/a.py"}


def test_a_copy_that_is_made_after_a_stop_does_not_count_and_can_be_watched(top, start):
    watch = start()
    (top / "src/a.py").read_bytes()
    watch.stop()
    copy = shutil.copytree(top, top.with_name("copy"))
    watch.watch(copy)
    (copy / "src/deep/b").read_bytes()
    assert list_opened(watch) == {"src/a.py", "src/deep/b"}


def test_an_overflow_loses_nothing(top, start):
    events_max = int(Path("/proc/sys/fs/inotify/max_queued_events").read_text())
    if events_max > 16384:
        pytest.skip("this machine queues too many events")
    names = {str(number) for number in range(events_max // 2 + 10)}  # each causes two
    for name in names:
        (top / name).touch()
    watch = start()
    for name in names:
        os.close(os.open(top / name, os.O_RDONLY))
    assert list_opened(watch) == names


def test_too_many_watches_make_the_files_unknown(start, monkeypatch):
    monkeypatch.setattr(open_watch, "WATCHES_MAX", 5)
    assert list_opened(start()) == {UNOBSERVED}


@pytest.mark.parametrize("passes_events", [True, False])
def test_an_overlay_must_pass_events_on(top, start, passes_events):
    overlay = top if passes_events else shutil.copytree(top, top.with_name("copy"))
    watch = start()
    watch.require_events(top, overlay)
    watch.watch(top)
    assert list_opened(watch) == (set() if passes_events else {UNOBSERVED})


@pytest.mark.parametrize("watches_max", [1, 100])
def test_an_input_counts_only_for_the_tries_of_other_items(top, monkeypatch, watches_max):
    monkeypatch.setattr(open_watch, "WATCHES_MAX", watches_max)
    watch = OpenWatch(top, lambda _: False, {"input", "src/deep/b"})
    watch.watch(top)
    for own, script in (("input", "cat input; rm input"), ("src/deep/b", "cat src/deep/b; rm -r src/deep")):
        watch.begin_try(top, own)
        subprocess.run(["sh", "-ec", script], cwd=top, check=True)
    (top / "src/deep").mkdir()
    (top / "src/deep/b").touch()
    assert list_opened(watch) <= {UNOBSERVED}
    watch.begin_try(top, "input")
    (top / "src/deep/b").read_bytes()
    watch.stop()
    assert list_opened(watch) - {UNOBSERVED} == {"src/deep/b"}
