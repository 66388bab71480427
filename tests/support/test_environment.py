"""Tests that the tests cannot reach the developer's home, daemon or containers by default."""

import os
import pwd
import subprocess
from pathlib import Path

import pytest

from coterie.system.locations import get_user_data_dir, list_client_sockets
from support.container_engine import require_container_engine
from support.environment import NO_SOCKET
from support.real_daemon import make_isolated_env


def test_local_runs_are_not_stored_in_the_users_home() -> None:
    homes = [Path(account.pw_dir) for account in pwd.getpwall()]
    assert Path.home() not in homes
    assert get_user_data_dir().is_relative_to(Path.home())


def test_commands_find_no_daemon(tmp_path: Path) -> None:
    assert list_client_sockets(None) == (Path(NO_SOCKET),)
    assert list_client_sockets(None, make_isolated_env(tmp_path)) == (Path(NO_SOCKET),)


@pytest.mark.needs_tool("podman")
def test_containers_have_private_storage_and_rules() -> None:
    command = [require_container_engine().program, "info", "--format", "{{.Store.GraphRoot}}"]
    storage = Path(subprocess.check_output(command, text=True).strip())
    if os.geteuid() == 0:
        assert any(storage.samefile(path) for path in Path("/tmp").glob("tests-*/podman-containers/storage"))
        assert "10.254.2.100" in Path("/proc/self/net/fib_trie").read_text()
    else:
        assert storage.is_relative_to(Path.home())
