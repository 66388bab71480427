"""Tests the testnet's state file and process management."""

import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import psutil
import pytest
import yaml

from coterie.app.testnet.lifecycle import SETTINGS
from coterie.app.testnet.processes import find_process, stop_daemons
from coterie.app.testnet.state import STATE_FILE, create_state, load_state
from coterie.system.locations import SOCKET_PATH_BYTES_MAX
from coterie_protocols.errors import NotFound, UserError
from support.git_repository import WorkTree

REPOSITORY = Path(__file__).parents[2]


def test_settings_match_the_example_file() -> None:
    assert yaml.safe_load((REPOSITORY / "config" / "testnet.yaml").read_text()) == SETTINGS


def test_state_round_trips(tmp_path: Path) -> None:
    state = create_state(tmp_path / "net", 3)
    changed = state.with_peer(replace(state.peers[1], pid=7, started=1.5, peer="12D3"))
    assert load_state(tmp_path / "net") == changed
    assert [peer.name for peer in changed.peers] == ["peer-1", "peer-2", "peer-3"]


def test_rejects_a_second_testnet_in_the_same_directory(tmp_path: Path) -> None:
    create_state(tmp_path / "net", 1)
    with pytest.raises(UserError, match="a testnet already exists in") as error:
        create_state(tmp_path / "net", 1)
    assert "coterie testnet down --dir" in error.value.hint


def test_remove_keeps_files_that_were_added_later(tmp_path: Path) -> None:
    state = create_state(tmp_path / "net", 1)
    (tmp_path / "net" / "notes.txt").write_text("mine")
    state.remove()
    assert [path.name for path in (tmp_path / "net").iterdir()] == ["notes.txt"]


def test_missing_and_corrupt_state_are_reported(tmp_path: Path) -> None:
    with pytest.raises(NotFound):
        load_state(tmp_path)
    (tmp_path / STATE_FILE).write_text('{"peers": [{}]}')
    with pytest.raises(UserError, match="corrupt"):
        load_state(tmp_path)


def test_long_directory_path_uses_a_separate_socket_directory(tmp_path: Path) -> None:
    state = create_state(tmp_path / ("x" * 120), 2)
    assert all(len(os.fsencode(peer.socket)) <= SOCKET_PATH_BYTES_MAX for peer in state.peers)
    assert Path(state.socket_dir).is_dir()
    state.remove()
    assert not Path(state.socket_dir).exists()
    assert list(tmp_path.iterdir()) == []


def test_remove_keeps_preexisting_files(tmp_path: Path) -> None:
    (tmp_path / "mine.txt").write_text("precious")
    state = create_state(tmp_path, 1)
    Path(state.peers[0].dir).mkdir()
    state.remove()
    assert [path.name for path in tmp_path.iterdir()] == ["mine.txt"]


def test_reused_pid_is_not_signaled(tmp_path: Path) -> None:
    peer = create_state(tmp_path / "net", 1).peers[0]
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as process:
        started = psutil.Process(process.pid).create_time()
        reused = replace(peer, pid=process.pid, started=started - 100)
        assert find_process(reused) is None
        assert stop_daemons([reused]) == ()
        assert process.poll() is None
        own = replace(peer, pid=process.pid, started=started)
        assert find_process(own) is not None
        assert stop_daemons([own]) == ()
        assert find_process(own) is None


def test_process_that_ignores_sigterm_is_killed_with_its_children(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from coterie.app.testnet import processes

    monkeypatch.setattr(processes, "TERM_TIMEOUT_S", 0.1)
    code = "import signal, subprocess, sys; signal.signal(signal.SIGTERM, signal.SIG_IGN); "
    code += "child = subprocess.Popen(['sleep', '60']); print(child.pid, flush=True); child.wait()"
    peer = create_state(tmp_path / "net", 1).peers[0]
    with subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        child = psutil.Process(int(process.stdout.readline()))
        own = replace(peer, pid=process.pid, started=psutil.Process(process.pid).create_time())
        assert stop_daemons([own]) == ("peer-1",)
        assert not child.is_running() or child.status() == psutil.STATUS_ZOMBIE


def test_remove_deletes_what_a_killed_job_has_left(tmp_path: Path) -> None:
    state = create_state(tmp_path / "net", 1)
    overlay_dir = Path(state.peers[0].dir, "work/1/layers/work")
    (overlay_dir / "index").mkdir(parents=True)
    overlay_dir.chmod(0)
    state.remove()
    assert not state.dir.exists()


def test_a_testnet_leaves_a_work_tree_clean(tmp_path: Path) -> None:
    work = WorkTree.create(tmp_path / "project")
    create_state(work.directory / "lab", 1)
    assert work.git("status", "--porcelain") == ""
