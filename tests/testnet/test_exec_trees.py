"""A try sees the source tree and the set-up's files, and nothing of another try. What it writes is never lost."""

import os
import re
import shlex
import subprocess
import tempfile
from itertools import chain
from pathlib import Path

import pytest

from bench.installations import install_versions
from coterie.app.init_and_join import init_coterie
from coterie.client.list_source import DaemonList
from coterie.features.exec.invocation import INPUTS_FILE, STEP
from coterie.lists.reading import ListReader
from coterie.sandbox.untrusted_files import remove_tree
from support.exec_changes import shell
from support.exec_user import User, find_run, finish
from support.ordinary_user import FIRST_USER, build_wrapper
from support.real_daemon import DaemonProcess, kill_on_exit

pytestmark = [pytest.mark.daemons, pytest.mark.needs_sandbox]

WITH_MOUNTS = ("bwrap", "bwrap-user")
LEFT = 73
MEET = 'touch "$RUNNER_TEMP/at-$1"; until [ "$(ls "$RUNNER_TEMP" | grep -c ^at-)" -ge 2 ]; do sleep 0.05; done'
"""Waits until a second item has got as far."""


@pytest.fixture(scope="module", params=[*WITH_MOUNTS, "landlock"])
def daemon(request):
    level, _, as_user = request.param.partition("-")
    if as_user and os.geteuid() != 0:
        as_user = ""  # the tests already run as one
    top = Path(tempfile.mkdtemp(dir="/tmp"))
    daemon = DaemonProcess(top / request.param, settings={"isolation": level, "slots": 2})
    init_coterie(daemon.data_dir, "trees")
    if as_user:
        daemon.wrapper = build_wrapper(top, user_id=FIRST_USER)
        subprocess.run(["chown", "-R", f"{FIRST_USER}:{FIRST_USER}", top], check=True)
    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        yield daemon
    remove_tree(top)


def on(*machines):
    return pytest.mark.parametrize("daemon", machines, indirect=True)


@pytest.fixture
def user(daemon, tmp_path) -> User:
    user = User(daemon, tmp_path / "ann")
    user.write("list", "a\nb\nc\nd\n")
    user.write("src/note", "original\n")
    return user


def run_list(user: User, options: str, script: str, code: int = 0) -> tuple[str, str]:
    items = [] if "--each" in options else ["--each", "list"]
    stdout, stderr = user.run(*items, *shlex.split(options), "--", "sh", "-ec", script, "sh", "{}", code=code)
    return stdout.decode(), stderr


def fetch_left(user: User, stderr: str) -> dict[str, str]:
    kept = user.home / "kept"
    user.read(find_run(stderr), "--left", kept)
    return {str(path.relative_to(kept)): path.read_text() for path in kept.rglob("*") if path.is_file()}


@pytest.mark.parametrize("options", ["", "--output out", "--jobs 1", "--setup 'mkdir made' --output out"])
def test_no_try_sees_the_changes_of_another(user, options) -> None:
    user.write("src/gone/deep", "")
    script = """
        cat src/note; ls -A src src/gone "$TMPDIR" | grep -v : | xargs; [ ! -e .scratch ]
        echo "$1" >>src/note; mv src/gone src/moved; touch .scratch src/new "$(mktemp)"
    """
    stdout, _ = run_list(user, f"{options} --discard src/", script)
    assert stdout == "original\ngone note deep\n" * 4


def test_the_files_of_the_set_up_are_real_and_at_its_path(user) -> None:
    setup = "mkdir corpus && echo 1 >corpus/one && pwd >where"
    script = (
        '[ "$(cat where)" = "$PWD" ]; find corpus src where -type f -links 1 | wc -l; echo "$1" >"corpus/../out/$1"'
    )
    stdout, stderr = run_list(user, f"--setup '{setup}' --output out", script)
    assert stdout == "3\n" * 4
    assert sorted(path.name for path in (user.tree / "out").iterdir()) == list("abcd")
    assert ("one item at a time" in stderr) == (user.daemon.data_dir.name == "landlock")


@on(*WITH_MOUNTS)
@pytest.mark.parametrize("options", ["--output out --discard note", "--branch tried"])
def test_a_recorded_path_leads_to_each_try_at_full_concurrency(user, options) -> None:
    shell(user.tree, "git init -q && git add . && git commit -qm first")
    script = f'echo "$1" >>"$RUNNER_TEMP/starts"; echo "$1" >src/note; {MEET}; cat "$(cat ~/.path)/src/note"'
    script += '; grep -c "$1" "$RUNNER_TEMP/starts"'
    stdout, _ = run_list(user, f"--setup 'pwd >~/.path' --timeout 60 {options}", script)
    assert stdout.split() == list("a1b1c1d1")


@on(*WITH_MOUNTS)
def test_tries_share_the_directories_of_the_set_up_and_have_the_privileges_of_one_command(user) -> None:
    privileges = "echo $(id -u) $(grep -E 'CapEff' /proc/self/status) $(sudo -u daemon id -u)"
    expected = user.run("sh", "-c", privileges)[0].decode()
    script = f"""
        touch "cache/$1"; {MEET}; [ "$(ls cache | wc -l)" -ge 2 ]
        perl -e 'rename shift, shift or die' "$(mktemp)" "out/$1"; {privileges}
    """
    assert run_list(user, "--setup 'mkdir cache' --output out --timeout 60", script)[0] == expected * 4


def test_a_server_from_the_set_up_sees_the_files_of_each_try(user) -> None:
    user.write("serve", 'while read -r name <run/requests; do cp "src/note" "out/$name"; echo >run/answers; done')
    setup = "mkdir run; mkfifo run/requests run/answers; sh serve >server.log 2>&1 &"
    script = 'echo "$1" >src/note; echo "$1" >run/requests; read -r _ <run/answers; echo done >>server.log'
    _, stderr = run_list(user, f"--setup '{setup}' --output out --discard note --timeout 60", script)
    assert {path.name: path.read_text() for path in (user.tree / "out").iterdir()} == {
        name: f"{name}\n" for name in "abcd"
    }
    assert "one item at a time" in stderr


def test_a_log_that_a_server_opens_late_belongs_to_the_set_up(user) -> None:
    setup = (
        'mkdir run; mkfifo run/go run/up; (read -r _ <run/go; exec >server.log; sh -c "echo >run/up"; exec sleep 600) &'
    )
    script = "[ -e server.log ] || { echo >run/go; read -r _ <run/up; }"
    run_list(user, f"--setup '{setup}' --jobs 1 --timeout 60", script)


@pytest.mark.parametrize("start", ["sleep 600", "setsid sleep 600", "setsid sh -c 'sleep 600 & wait'"])
def test_the_processes_of_a_try_end_with_it(user, start) -> None:
    script = f"""
        for pid in $(cat "$RUNNER_TEMP/pids" 2>/dev/null); do grep -sv ") Z " "/proc/$pid/stat" && exit 1; done
        {start} >/dev/null 2>&1 & echo $! >>"$RUNNER_TEMP/pids"
    """
    run_list(user, "--jobs 1", script)


@on("bwrap")
def test_a_file_that_is_still_being_written_fails_its_try(user) -> None:
    _, stderr = user.run("--output", "out", "sh", "-c", "(echo half; sleep 600) >out/result &", code=1)
    assert "out/result" in stderr


@on("bwrap")
@pytest.mark.parametrize("items", [(), ("--each", "list")], ids=["one", "list"])
def test_a_process_that_could_still_write_a_result_fails_its_try(user, items) -> None:
    script = "(sleep 600; echo late >out/result) >/dev/null 2>&1 &"
    assert "`wait`" in user.run(*items, "--output", "out", "sh", "-c", script, code=1)[1]
    user.run(*items, "--output", "out", "sh", "-c", "sleep 600 & kill $!")


@on("bwrap")
@pytest.mark.parametrize("items", [(), ("--each", "list")], ids=["one", "list"])
def test_a_temporary_file_that_a_variable_names_is_kept(user, items) -> None:
    assert "/tmp/named" in user.run(*items, "--env", "OUT=/tmp/named", "sh", "-c", "echo >$OUT", code=LEFT)[1]


def test_an_item_sees_only_its_own_input(user) -> None:
    for number in range(30):
        user.write(f"in/{number % 2}/{number}.txt", str(number))
    stdout, _ = run_list(user, "--each-file 'in/*/*.txt'", 'find . -name "*.txt" | wc -l; cat "$1" >&2')
    assert stdout == "1\n" * 30


def test_large_inputs_and_source_files_are_in_the_tree_and_belong_to_the_job(user) -> None:
    for name in ("a.txt", "b.txt", "src/model"):
        user.write(name, name[0] * 2**21)
    script = 'ls | grep txt; [ -O "$1" ] && [ -O src/model ]; cat "$1" src/model | tr -s abs; echo'
    assert run_list(user, "--each-file '*.txt'", script)[0] == "a.txt\nas\nb.txt\nbs\n"


def test_what_one_command_leaves_is_kept(user) -> None:
    script = "echo weights >model.bin; echo more >>src/note; rm list; mkdir ~/results; echo r >~/results/r; echo done"
    stdout, stderr = user.run("sh", "-c", script, code=LEFT)
    assert stdout == b"done\n"
    assert "list (deleted), model.bin, src/note, ~/results/r" in stderr
    assert fetch_left(user, stderr) == {
        "model.bin": "weights\n",
        "src/note": "original\nmore\n",
        "_home/results/r": "r\n",
    }
    assert not (user.tree / "model.bin").exists()


@on("bwrap")
@pytest.mark.parametrize("items", [(), ("--each", "list")], ids=["one", "list"])
@pytest.mark.parametrize(
    ("script", "option"),
    [
        ("mkdir -p rows; echo 1 >rows/$1x", "--output rows"),
        ("echo 1 >src/$1x", "--apply"),
        ("echo 1 >$1x.log", "--discard '*.log'"),
        ("echo 1 >/tmp/result", "--discard /tmp/result"),
        ("sort -o/tmp/sorted list", "--discard /tmp/sorted"),
        ("echo 1 >~/result", "--discard '~/result'"),
    ],
)
def test_the_advice_makes_the_command_succeed(user, items, script, option) -> None:
    command = ("--", "sh", "-c", script, "sh")
    assert option in user.run(*items, *command, code=LEFT)[1]
    user.run(*items, *shlex.split(option), *command)


@on("bwrap")
def test_the_directory_of_the_inputs_is_not_advised_as_the_output(user) -> None:
    user.write("in/a.txt", "text")
    assert "--output in" not in user.run("--each-file", "in/*.txt", "--", "gzip", "-k", "{}", code=LEFT)[1]


def test_by_products_and_files_that_are_written_again_fail_nothing(user) -> None:
    script = """
        mkdir -p .cache node_modules/x src/__pycache__ x.egg-info env/bin ~/.config; touch env/pyvenv.cfg env/bin/python
        touch .coverage .cache/a node_modules/x/a src/__pycache__/a x.egg-info/a ~/.config/a list made/$1x
        echo original >src/note
    """
    user.run("--setup", "mkdir made", "sh", "-ec", script)
    run_list(user, "--setup 'mkdir made' --output out", script)


@pytest.mark.parametrize("options", ["", "--max-failures 100% --retries 2", "--output out --batch-size 2"])
def test_a_list_starts_nothing_after_an_item_has_left_files(user, options) -> None:
    options += "" if "batch" in options else " --done record"
    stdout, stderr = run_list(user, f"--jobs 1 {options}", 'echo "$1"; [ "$1" != b ] || echo kept >b.txt', code=LEFT)
    assert stdout == "a\n"
    assert list(fetch_left(user, stderr).values()) == ["kept\n"]
    if "--done" in options:
        assert run_list(user, "--done record --stale keep", 'echo "$1"')[0] == "b\nc\nd\n"


@on("bwrap")
def test_ignored_files_fail_nothing_beside_an_output_directory(user) -> None:
    user.write(".gitignore", "*.log\n")
    shell(user.tree, "git init -q")
    script = 'echo "$1" >"$1.log"'
    _, stderr = run_list(user, "--output out", script)
    assert re.search(r"kept, but not delivered: \w\.log", stderr)
    assert fetch_left(user, stderr) == {f"{number}/{item}.log": f"{item}\n" for number, item in enumerate("abcd", 1)}
    assert "add --apply --include '*.log'" in run_list(user, "", script, code=LEFT)[1]
    run_list(user, "--apply", script, code=LEFT)


@on("bwrap")
def test_a_changed_input_is_left(user) -> None:
    user.write("in/a.txt", "a")
    assert "in/a.txt (deleted)" in run_list(user, "--each-file 'in/*' --output out", 'mv "$1" out/', code=LEFT)[1]


@on("bwrap")
def test_a_schedule_that_leaves_files_fails(user) -> None:
    user.run("--cron", "0 3 29 2 *", "--name", "leaving", "touch", "result")
    finish(user.start("-w", "leaving", verb="trigger"), 0)
    assert "result" in user.read("leaving", "--follow", code=LEFT)[1]


@on("bwrap")
def test_what_release_0_7_submits_keeps_its_files_and_succeeds(user, tmp_path) -> None:
    earlier = User(user.daemon, tmp_path / "bob", install_versions(tmp_path, "0.7.0")[1].python)
    earlier.write("list", "a\n")
    stdout, stderr = earlier.run("sh", "-c", "echo one | tee one")
    assert (stdout, fetch_left(user, stderr)) == (b"one\n", {"one": "one\n"})
    stdout, stderr = run_list(earlier, "", 'echo "$1" | tee item')
    assert (stdout, fetch_left(user, stderr)["1/item"]) == ("a\n", "a\n")


def test_a_retry_of_one_command_starts_from_the_clean_tree(user) -> None:
    script = """
        cat src/note; ls "$TMPDIR"; mkdir ~/.tried 2>/dev/null || exit 0
        echo x >>src/note; touch new "$TMPDIR/a"; false
    """
    assert user.run("--retries", "1", "sh", "-c", script)[0] == b"original\n"


@on("bwrap", "landlock")
def test_a_command_that_reads_input_which_was_not_sent_fails(user) -> None:
    reader, writer = os.pipe()
    with open(reader, "rb") as pipe, open(user.tree / "list") as file:
        with open(writer, "wb"):
            for stdin in (pipe, file):
                stdout, stderr = finish(user.start("wc", "-l", stdin=stdin), 1)
                assert stdout == b""
                assert "--stdin" in stderr
                assert "</dev/null" in stderr
            assert user.read(find_run(stderr), code=1)[0] == b"0\n"
            assert finish(user.start("echo", "fine", stdin=file), 0)[0] == b"fine\n"
            assert file.read() == "a\nb\nc\nd\n"
        assert finish(user.start("wc", "-l", stdin=pipe), 0)[0] == b"0\n"


@on("bwrap")
def test_successful_items_that_write_to_standard_error_are_counted(user) -> None:
    _, stderr = run_list(user, "--secret KEY", '[ "$1" = a ] || echo "no $KEY for $1" >&2')
    assert "3 successful items wrote to standard error, such as item 2: no *** for b" in stderr


def fetch_opened(user: User, stderr: str) -> frozenset[str] | None:
    run = user.daemon.client.run(find_run(stderr))["run"]
    with tempfile.TemporaryFile() as spool:
        reader = ListReader(DaemonList(user.daemon.client, run, STEP), spool, print)
        assert list(chain.from_iterable(reader.iter_rest()))
    return reader.opened


@pytest.mark.parametrize(
    ("options", "setup"),
    [("", "cat settings"), ("--output out", ""), ("--output out", "cat settings"), ("--branch tried", "cat settings")],
)
def test_a_list_with_a_record_reports_the_files_that_it_has_opened(user, options, setup) -> None:
    for name in ("README", "settings", "helper.py", "only/a", "only/d", "only/z"):
        user.write(name, "")
    user.write("main", "#!/bin/sh\npython3 -c 'import helper'; cat link\n")
    (user.tree / "main").chmod(0o755)
    (user.tree / "link").symlink_to("src/note")
    shell(user.tree, "git init -q && git add . && git commit -qm first")
    options += f" --setup '{setup}'" if setup else ""
    script = './main; [ ! -e "only/$1" ] || cat "only/$1"; [ "$1" != d ]'
    _, stderr = run_list(user, f"--done ../record {options}", script, code=1)
    expected = {"main", "helper.py", "link", "src/note", "only/a", "only/d", *setup.split()[1:]}
    assert fetch_opened(user, stderr) == expected


@pytest.mark.parametrize("options", ["--output out --discard src/", "--branch tried"])
def test_files_that_a_try_deletes_renames_or_replaces_count_as_opened(user, options) -> None:
    """The tries fail, because the changed files of a successful one are also opened for a comparison."""
    changed = {"src/deleted", "src/renamed", "src/replaced", "src/gone/deep", "src/moved/deep"}
    for name in changed:
        user.write(name, "")
    shell(user.tree, "git init -q && git add . && git commit -qm first")
    script = "cd src; rm -r deleted gone; mv renamed new; echo >draft; mv draft replaced; mv moved away; false"
    _, stderr = run_list(user, f"--done ../record {options}", script, code=1)
    assert fetch_opened(user, stderr) == changed


def test_a_source_file_that_a_result_links_to_counts_as_opened(user) -> None:
    _, stderr = run_list(user, "--done ../record --output out", 'ln -s ../src/note "out/$1"')
    assert fetch_opened(user, stderr) == {"src/note"}


@pytest.mark.parametrize("options", ["", "--output out"])
def test_what_a_server_opens_counts(user, options) -> None:
    user.write("README", "")
    setup = "mkdir run; mkfifo run/go run/up; (read -r _ <run/go; cat src/note >run/up; exec sleep 600) >/dev/null &"
    script = '[ "$1" != a ] || { echo >run/go; cat run/up; }'
    _, stderr = run_list(user, f"--done ../record --setup '{setup}' --timeout 60 {options}", script)
    opened = fetch_opened(user, stderr)
    assert "src/note" in opened
    assert ("README" in opened) == bool(options), "only a copy of the checkout makes every file count"


@pytest.mark.parametrize("options", ["", "--discard pages/", "--branch tried", "--setup 'cat pages/c'"])
def test_an_input_counts_if_anything_but_its_own_item_opens_it(user, options) -> None:
    for name in "abcdef":
        user.write(f"pages/{name}", "")
    shell(user.tree, "git init -q && git add . && git commit -qm first")
    script = 'cat "$1"; [ "${1##*/}" != f ] || cat "${1%f}b"'
    if options.startswith(("--discard", "--branch")):
        script += '; echo edited >>"$1"'
    _, stderr = run_list(user, f"--done ../record --each-file 'pages/*' {options}", script)
    assert fetch_opened(user, stderr) == ({"pages/b", "pages/c"} if "--setup" in options else {"pages/b"})


@on("bwrap")
def test_no_try_sees_the_list_of_inputs(user) -> None:
    user.write("src/input", "")
    shell(user.tree, "git init -q && git add . && git commit -qm first")
    _, stderr = run_list(user, "--done ../record --each-file src/input", f"cat src/*; [ ! -e {INPUTS_FILE} ]")
    assert fetch_opened(user, stderr) == {"src/note"}


@on("bwrap")
def test_all_modules_count_if_their_bytecode_can_be_elsewhere(user) -> None:
    user.write("helper.py", "")
    _, stderr = run_list(user, "--done ../record --env PYTHONPYCACHEPREFIX=/tmp/bytecode", "true")
    assert fetch_opened(user, stderr) == {"helper.py"}


@on("bwrap")
def test_a_list_without_a_record_is_not_observed(user) -> None:
    assert fetch_opened(user, run_list(user, "", "cat src/note")[1]) is None
