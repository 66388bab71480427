"""A result that contains a secret fails, and only its submitter can read it."""

import json
import os
import subprocess
import sys
from base64 import b64decode

import pytest

from support.exec_changes import shell
from support.exec_user import WAIT_S_MAX, User, find_run, finish
from support.real_daemon import ThreeDaemonCluster, until

pytestmark = [pytest.mark.daemons, pytest.mark.slow]

VALUE = "hidden-value"
COMMIT = "git add -A; git -c user.name=Ann -c user.email=ann@example.org commit -qm start"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("exec-secrets"), slots=1, isolation="host")
    yield cluster
    cluster.kill()


@pytest.fixture
def user(cluster, tmp_path) -> User:
    return User(cluster.founder, tmp_path / "ann")


def fetch_withheld(user: User, run: str) -> dict[str, str]:
    kept = user.home / f"kept-{run}"
    user.read(run, "--left", kept)
    return {str(path.relative_to(kept)): path.read_text() for path in kept.rglob("*") if path.is_file()}


def test_only_the_submitter_gets_the_result_of_one_command(cluster, user, tmp_path) -> None:
    script = 'echo paid; echo "$KEY" | base64 >out/a; echo fine >out/b; echo left >c'
    messages = user.run("--on", "two", "--secret", "KEY", "--output", "out", "sh", "-c", script, code=73)[1]
    assert "out/a contains the secret KEY" in messages
    assert "--reveal-secret" in messages
    assert not (user.tree / "out" / "b").exists()
    run = find_run(messages)
    assert fetch_withheld(user, run) == {
        "stdout": "paid\n",
        "files/out/a": "aGlkZGVuLXZhbHVlCg==\n",
        "files/out/b": "fine\n",
        "left/c": "left\n",
    }
    other = User(cluster.daemons[1], tmp_path / "bob")
    assert other.read("--follow", run, code=73)[0] == b""
    assert "only the machine that submitted" in other.read(run, "--left", "kept", code=2)[1]


def test_a_failed_command_keeps_its_exit_code(user) -> None:
    messages = user.run("--secret", "KEY", "sh", "-c", 'echo "$KEY"; exit 7', code=7)[1]
    assert fetch_withheld(user, find_run(messages)) == {"stdout": f"{VALUE}\n"}


def test_the_settings_in_a_file_of_secrets_change_no_exit_code_and_hide_no_fault(user) -> None:
    user.write(".env", "DEBUG=1\nWORKERS=3\n")
    user.run("--secret-file", ".env", "sh", "-c", "exit 31", code=31)
    assert "do not come back: rows-" in user.run("--secret-file", ".env", "touch", "rows-1", code=73)[1]


def test_each_part_of_an_item_is_checked_and_the_item_is_not_retried(user) -> None:
    user.write("list", "clean\noutput\nlong\nfile\nname\nadded\n")
    script = """case $1 in
        clean) echo localhost;; output) echo "$KEY";; long) head -c 3000000 /dev/zero; echo "$KEY";;
        file) echo "$KEY" >out/a;; name) touch "out/$KEY";; added) echo "page?$KEY" >"$COTERIE_ADD";; esac"""
    user.write(".env", "HOST=localhost\n")
    options = ("--secret", "KEY", "--secret-file", ".env", "--each", "list", "--output", "out", "--retries", "1")
    stdout, messages = user.run(*options, "--json", "--done", "../done", "sh", "-c", script, "sh", code=1)
    records = {record["item"]: record for record in map(json.loads, stdout.splitlines())}
    assert {item: record["error"] for item, record in records.items()} == {
        "clean": None,
        "output": "its output contains the secret KEY",
        "long": "its output contains the secret KEY",
        "file": "out/a contains the secret KEY",
        "name": "the name of a file contains the secret KEY",
        "added": "a line that it added contains the secret KEY",
    }
    assert {record["tries"] for record in records.values()} == {1}
    assert VALUE not in stdout.decode() + messages
    assert fetch_withheld(user, find_run(messages)) == {
        "2/stdout": f"{VALUE}\n",
        "3/stdout": "\0" * 3_000_000 + f"{VALUE}\n",
        "4/files/out/a": f"{VALUE}\n",
        f"5/files/out/{VALUE}": "",
        "6/added": f"page?{VALUE}\n",
    }
    stdout = user.run(*options, "--json", "--done", "../done", "--reveal-secret", "KEY", "sh", "-c", script, "sh")[0]
    assert len(stdout.splitlines()) == 6, "five items run again, and add one"


def test_items_that_share_their_files_fail_together(user) -> None:
    user.write("list", "1\n2\n3\n4\n")
    script = 'echo "$1"; [ "$1" != 3 ] || echo "$KEY" >out/a'
    options = ("--secret", "KEY", "--each", "list", "--output", "out", "--batch-size", "2")
    stdout, messages = user.run(*options, "sh", "-c", script, "sh", code=1)
    assert stdout == b"1\n2\n"
    assert fetch_withheld(user, find_run(messages)) == {"3/stdout": "3\n4\n", "3/files/out/a": f"{VALUE}\n"}


def test_a_withheld_change_is_a_patch(user) -> None:
    shell(user.tree, f"git init -q; echo one >a; echo two >b; {COMMIT}")
    script = 'printf %s "$KEY" | base64 >>a; rm b'
    messages = user.run("--secret", "KEY", "--apply", "sh", "-c", script, code=1)[1]
    assert "it adds the secret KEY to a" in messages
    assert not shell(user.tree, "git status --porcelain")
    user.read(find_run(messages), "--left", "../kept")
    assert shell(user.tree, "git apply ../kept/change.patch; ls; cat a") == "a\none\naGlkZGVuLXZhbHVl\n"


def test_a_state_with_a_secret_is_not_saved(user) -> None:
    options = ("--secret", "KEY", "--state", "data", "--name", "crawl")
    user.run(*options, "sh", "-c", "echo clean >data/old")
    script = 'echo "$KEY" >data/new; coterie state save; true'
    messages = user.run(*options, "sh", "-c", script, code=1)[1]
    assert "error: data/new contains the secret KEY" in messages
    assert fetch_withheld(user, find_run(messages)) == {"files/data/new": f"{VALUE}\n"}
    assert user.run(*options, "ls", "data")[0] == b"old\n"


def test_only_the_submitter_sees_the_output_of_a_running_command(cluster, user) -> None:
    script = 'echo "$KEY"; exec sleep 600'
    run = user.detach("--on", "two", "--secret", "KEY", "--state", "data", "sh", "-c", script)

    def preview(daemon) -> bytes:
        daemon.wait_for_run(run, lambda document: document["jobs"][0]["peer"])
        return b64decode(daemon.client.get(f"/v1/exec/{run}/stdout")["data"])

    try:
        assert until(lambda: preview(user.daemon), bool, WAIT_S_MAX) == f"{VALUE}\n".encode()
        assert list(map(preview, cluster.daemons[1:])) == [b"", b""]
    finally:
        user.daemon.client.cancel(run, "it was seen")
    assert fetch_withheld(user, run) == {"stdout": f"{VALUE}\n"}


@pytest.mark.parametrize("name", ["LOCAL", "SHARED"])
def test_a_stored_secret_is_checked_too(cluster, user, name: str) -> None:
    value = f"stored-{name}"
    cluster.founder.client.put(f"/v1/secrets/{name}", {"value": value, "shared": name == "SHARED"})
    assert f"the command contains the secret {name}" in user.run("--secret", name, "echo", value, code=2)[1]
    user.write("a", "harmless")
    user.write("notes", value)
    assert f"notes contains the secret {name}" in user.run("--secret", name, "true", code=2)[1]
    messages = user.run("--secret", name, "--exclude", "notes", "printenv", name, code=1)[1]
    assert f"its output contains the secret {name}" in messages


def test_standard_input_with_a_secret_is_refused(user) -> None:
    (user.home / "input").write_text(VALUE)
    with (user.home / "input").open() as stdin:
        messages = finish(user.start("--secret", "KEY", "--stdin", "cat", stdin=stdin), 2)[1]
    assert "standard input contains the secret KEY" in messages


def test_the_log_has_no_variables(user) -> None:
    run = find_run(user.run("--env", "COLOR=ultramarine", "--state", "data", "true")[1])
    log = until(
        lambda: user.daemon.run_command("logs", run, "--all").stdout, lambda text: "exec.job" in text, WAIT_S_MAX
    )
    assert "ultramarine" not in log


MAP = """
import os, pathlib, re, pytest
from coterie import *
from coterie_protocols.errors import UserError

def work(kind):
    key = os.environ["KEY"]
    if kind == "file":
        pathlib.Path("a").write_text(key)
        return File("a")
    return {"value": {"key": key}, "bytes": key.encode(), "clean": 1}[kind]

*failures, clean = Client().map(work, ["value", "bytes", "file", "clean"], secrets=["KEY"], return_exceptions=True)
assert clean == 1
assert all("contains the secret KEY" in str(failure) for failure in failures), failures
print(re.search(r"coterie output (\\w+) --left", str(failures[0]))[1])

key = os.environ["KEY"]
for function, items, options in (
    (len, [key], {}),
    (len, [b"x" * 4_000_000 + key.encode()], {}),
    (lambda _: len(key), [1], {}),
    (lambda _, suffix: 1, [1], {"suffix": key}),
    (len, ["a"], {"env": {"COPY": key}}),
):
    with pytest.raises(UserError, match="contains the secret KEY"):
        Client().map(function, items, secrets=["KEY"], **options)
pathlib.Path("notes").write_text(key)
with pytest.raises(UserError, match="notes contains the secret KEY"):
    Client().map(lambda _: 1, [1], secrets=["KEY"])
"""


def test_a_map_is_checked_like_a_list(user) -> None:
    env = {**os.environ, "COTERIE_SOCKET": str(user.daemon.socket), "KEY": VALUE}
    ended = subprocess.run([sys.executable, "-c", MAP], cwd=user.tree, env=env, capture_output=True, text=True)
    assert ended.returncode == 0, ended.stderr
    kept = fetch_withheld(user, ended.stdout.strip())
    assert json.loads(kept["0/stdout"]) == {"key": VALUE}
    assert [text for name, text in kept.items() if name.startswith("2/files/")] == [VALUE]
