"""One command's output and files come back whole, at any size, and a terminal shows the output as it is written."""

import os
import pty
import select
import stat
import subprocess
import sys
import tty

import pytest

from support.exec_user import WAIT_S_MAX, User, find_run, finish
from support.real_daemon import ThreeDaemonCluster, make_isolated_env

pytestmark = pytest.mark.daemons

BLOB_BYTES = 1024**2


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    limits = {"blob_bytes_max": BLOB_BYTES, "log_bytes_max": BLOB_BYTES}
    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("exec"), slots=1, isolation="host", lease_s=10, **limits)
    yield cluster
    cluster.kill()


@pytest.fixture
def user(cluster, tmp_path) -> User:
    return User(cluster.founder, tmp_path / "ann")


def test_files_come_back_as_they_are_although_one_cannot(user) -> None:
    script = r"""cd out; mkdir empty; name=$(printf 'caf\351'); echo page >"$name"; chmod 4600 "$name"; chmod 500 empty
        touch -d @981158400 *; ln -s missing "link-$name"; echo printed"""
    stdout, stderr = user.run("--output", "out", "sh", "-c", script, code=1)
    assert stdout == b"printed\n"
    assert "out/link-caf%E9 was not returned" in stderr
    found = {os.fsencode(path.name): path.stat() for path in (user.tree / "out").iterdir()}
    modes = {name: status.st_mode for name, status in found.items()}
    assert modes == {b"caf\xe9": stat.S_IFREG | 0o600, b"empty": stat.S_IFDIR | 0o500}
    assert {status.st_mtime for status in found.values()} == {981158400}


def test_a_seed_keeps_names_modes_and_the_times_of_files(user) -> None:
    name = os.fsdecode(b"data/caf\xe9")
    user.write(name, "")
    (user.tree / "data" / "empty").mkdir(0o700)
    (user.tree / name).chmod(0o640)
    os.utime(user.tree / name, (981158400, 981158400))
    stdout, _ = user.run("--state", "data", "--", "sh", "-c", "stat -c '%n %a' data/*; stat -c %Y data/c*")
    assert stdout == b"data/caf\xe9 640\ndata/empty 700\n981158400\n"


def test_each_try_starts_with_an_empty_output_directory(user) -> None:
    script = 'ls out; ! mkdir "$RUNNER_TEMP/tried" && touch out/whole && exit; mkdir -m 500 out/half; exit 1'
    assert user.run("--retries", "1", "--output", "out", "sh", "-c", script)[0] == b""
    assert os.listdir(user.tree / "out") == ["whole"]


@pytest.mark.parametrize("options", [(), ("--each", "list", "--batch-size", "1")])
def test_a_closed_pipe_drops_no_files(user, options) -> None:
    user.write("list", "a\nb\n")
    script = 'seq 100000; touch "out/${1:-b}"'
    with user.start(*options, "--output", "out", "--", "sh", "-c", script, "sh") as process:
        process.stdout.close()
        stderr = process.stderr.read()
    assert process.returncode == 141, stderr
    assert (user.tree / "out" / "b").exists()


def test_input_and_output_can_exceed_a_blob(user) -> None:
    data = os.urandom(5 * BLOB_BYTES // 2)
    (user.home / "input").write_bytes(data)
    with (user.home / "input").open("rb") as file:
        stdout, stderr = finish(user.start("--on", "two", "--stdin", "--output", "out", "tee", "out/a", stdin=file), 0)
    assert stdout == data
    assert (user.tree / "out" / "a").read_bytes() == data
    names = {artifact["name"] for artifact in user.daemon.client.artifacts(find_run(stderr))["artifacts"]}
    assert {"command.stdin.part-3", "command.files.part-6"} <= names


class Terminal:
    """A command whose standard output is a terminal. Its job waits at `gate` until the test opens that."""

    def __init__(self, user: User, options: list[str], script: str) -> None:
        self._gate = user.home / "gate"
        self._screen, device = pty.openpty()
        tty.setraw(device)
        script = f"gate() {{ until rm {self._gate} 2>/dev/null; do sleep 0.1; done; }}; {script}"
        command = [sys.executable, "-m", "coterie.cli", "--socket", user.daemon.socket, "exec", *options]
        self.process = subprocess.Popen(
            [*command, "--", "sh", "-c", script],
            cwd=user.tree,
            env=make_isolated_env(user.home),
            stdin=subprocess.DEVNULL,
            stdout=device,
            stderr=subprocess.PIPE,
        )
        self._device = device

    def read(self, size: int) -> bytes:
        seen = b""
        while len(seen) < size:
            assert select.select([self._screen], [], [], WAIT_S_MAX)[0], seen
            seen += os.read(self._screen, 65536)
        return seen

    def expect(self, expected: bytes) -> None:
        assert self.read(len(expected)) == expected

    def open_gate(self) -> None:
        self._gate.touch()

    def finish(self) -> str:
        """Return standard error, after checking that nothing else was printed."""
        stderr = finish(self.process, 0)[1]
        os.write(self._device, b"end")
        self.expect(b"end")
        os.close(self._device)
        os.close(self._screen)
        return stderr


@pytest.mark.parametrize("state", [[], ["--state", "data"]])
@pytest.mark.parametrize("is_remote", [False, True])
def test_a_terminal_gets_each_byte_once_while_the_command_runs(user, state, is_remote: bool) -> None:
    machine = "two" if is_remote else user.daemon.client.status()["name"]
    terminal = Terminal(user, ["--on", machine, *state], r"printf '\0\377'; gate; seq 200000; gate; echo $((6 * 7))z")
    terminal.expect(b"\0\xff")
    terminal.open_gate()
    terminal.expect(b"".join(b"%d\n" % number for number in range(1, 200001)))
    terminal.open_gate()
    terminal.expect(b"42z\n")
    stderr = terminal.finish()
    assert "standard output above" not in stderr
    assert b"42z" not in b"".join(user.daemon.client.log(find_run(stderr), "command", None, follow=False))


def test_a_terminal_is_told_that_a_retry_replaces_the_output(user) -> None:
    script = 'cd "$RUNNER_TEMP"; echo same; [ -e tried ] && echo good && gate && exit; >tried; echo bad; gate; exit 1'
    terminal = Terminal(user, ["--on", "two", "--retries", "1"], script)
    terminal.expect(b"same\nbad\n")
    terminal.open_gate()
    terminal.expect(b"same\ngood\n")
    terminal.open_gate()
    assert terminal.finish().count("replaces the standard output above") == 1


def test_a_terminal_follows_the_command_to_another_machine(cluster, user) -> None:
    """It comes last, because it kills a machine."""
    drained = user.daemon.run_command("peer", "drain")
    assert drained.code == 0, drained
    terminal = Terminal(user, [], 'printf %.2s "$RUNNER_NAME"; gate')
    first = terminal.read(2)
    cluster.daemons[1 if first == b"tw" else 2].kill()
    terminal.expect(b"th" if first == b"tw" else b"tw")
    terminal.open_gate()
    assert "replaces the standard output above" in terminal.finish()


def test_a_full_disk_for_standard_output_is_an_error_that_drops_no_files(user) -> None:
    with open("/dev/full", "wb") as full:
        process = user.start("--output", "out", "sh", "-c", "echo row | tee out/file", stdout=full)
    assert "cannot write the standard output: No space left" in finish(process, 2)[1]
    assert (user.tree / "out" / "file").read_text() == "row\n"
