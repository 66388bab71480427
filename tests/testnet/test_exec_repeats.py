"""After a command with `--done` succeeds, its results are those of a first run on today's inputs."""

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys

import pytest

from coterie.app.init_and_join import init_coterie
from coterie.features.items.done_record import HEADER, compute_file_key, encode_line
from support.exec_changes import shell
from support.exec_user import WAIT_S_MAX, User, find_run, finish
from support.real_daemon import DaemonProcess, kill_on_exit, make_isolated_env, until

pytestmark = [pytest.mark.daemons, pytest.mark.slow, pytest.mark.needs_sandbox]

SCALE = 'echo "$(($(cat "$1") * FACTOR))${UNIT:-}" >"out/${1##*/}"; echo "$1"'
REDO = ("--stale", "redo")
KEEP = ("--stale", "keep")


@pytest.fixture(scope="module")
def daemon(tmp_path_factory):
    daemon = DaemonProcess(tmp_path_factory.mktemp("repeats") / "one", settings={"isolation": "bwrap", "slots": 2})
    init_coterie(daemon.data_dir, "repeats")
    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        yield daemon


@pytest.fixture
def user(daemon, tmp_path) -> User:
    user = User(daemon, tmp_path / "ann")
    for name, text in {"in/a": "1", "in/b": "2", "rules": "FACTOR=1", "README": "", "list": "a\nb\n"}.items():
        user.write(name, text)
    user.write("scale.sh", f". ./rules; {SCALE}")
    return user


def scale(user: User, *options: str, code: int = 0) -> tuple[list[str], str]:
    """Return the items that have run, and the messages."""
    command = ("--each-file", "in/*", "--done", "in.done", "--output", "out", *options, "sh", "scale.sh")
    stdout, messages = user.run(*command, code=code)
    return stdout.decode().split(), messages


def read_files(user: User, directory: str = "out") -> dict[str, str]:
    top = user.tree / directory
    return {str(path.relative_to(top)): path.read_text().strip() for path in top.rglob("[!.]*") if path.is_file()}


def redirect(user: User, mode: str, *arguments: str, code: int = 0, verb: str = "exec") -> tuple[str, str]:
    """Return the content of the file afterward, and the messages."""
    with (user.tree / "rows").open(mode) as file:
        messages = finish(user.start(*arguments, stdout=file, verb=verb), code)[1]
    return (user.tree / "rows").read_text(), messages


def test_only_what_the_tries_have_opened_makes_results_stale(user) -> None:
    assert scale(user)[0] == ["in/a", "in/b"]
    user.write("README", "new")
    user.write("other.sh", "true")
    assert "all items are done" in scale(user)[1]
    user.write("rules", "FACTOR=10")
    assert "error: 2 results are stale, because rules has changed" in scale(user, code=2)[1]
    assert scale(user, *REDO, "--first", "1")[0] == ["in/a"]
    assert "1 result is stale" in scale(user, code=2)[1]
    assert scale(user, *REDO)[0] == ["in/b"]
    assert read_files(user) == {"a": "10", "b": "20"}
    user.write("rules", "FACTOR=5")
    assert scale(user, *KEEP)[0] == scale(user)[0] == []
    user.write("rules", "FACTOR=6")
    assert "rules has changed" in scale(user, code=2)[1]


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (("--env", "UNIT=km"), "the variable UNIT has changed"),
        (("--setup", "true"), "--setup has changed"),
        (("--exclude", "rules"), "rules is no longer in the source tree"),
        (("--output", "more"), "the command has changed"),
        (("--retries", "2", "--jobs", "1", "--timeout", "1h"), ""),
    ],
)
def test_the_options_that_can_change_a_result_count(user, options, reason) -> None:
    scale(user)
    assert (reason or "all items are done") in scale(user, *options, code=2 if reason else 0)[1]


def test_the_value_of_a_secret_and_the_list_do_not_count(user) -> None:
    command = (
        "--each",
        "list",
        "--done",
        "a.done",
        "--secret-file",
        "../keys",
        "sh",
        "-c",
        "cat list >/dev/null; echo $0",
    )
    user.write("../keys", "API_KEY=first-value")
    user.run(*command)
    user.write("../keys", "API_KEY=second-value")
    user.write("list", "a\nb\nc\n")
    assert user.run(*command)[0] == b"c\n"


def test_a_missing_result_is_stale_until_it_is_made_again_or_given_up(user) -> None:
    scale(user)
    (user.tree / "out/a").unlink()
    assert "1 result is stale, because out/a is missing" in scale(user, code=2)[1]
    assert scale(user, *REDO)[0] == ["in/a"]
    (user.tree / "out/b").unlink()
    assert scale(user, *KEEP)[0] == scale(user)[0] == []
    assert read_files(user) == {"a": "1"}


def test_new_files_replace_all_earlier_ones_that_were_not_edited(user) -> None:
    script = (
        'echo same >out/shared; for page in $(cat "$1"); do mkdir -p "out/$page"; echo "$1" >"out/$page/text"; done'
    )
    command = ("--each-file", "in/*", "--done", "in.done", "--output", "out", "sh", "-c", script, "sh")
    user.write("in/a", "p q r")
    user.run(*command)
    user.write("out/r/text", "mine")
    user.write("in/a", "p")
    assert "you have edited were not removed: out/r/text" in user.run(*command)[1]
    assert read_files(user) == {"p/text": "in/a", "r/text": "mine", "2/text": "in/b", "shared": "same"}
    assert not (user.tree / "out/q").exists()


def test_results_that_are_named_after_numbers_follow_the_list(user) -> None:
    command = ("--each-file", "in/*", "--done", "in.done", "--output", "out")
    user.run(*command, "cp", "{}", "out/{#}")
    user.write("in/0", "0")
    assert "the numbers for {#} have changed" in user.run(*command, "cp", "{}", "out/{#}", code=2)[1]
    user.run(*command, *REDO, "cp", "{}", "out/{#}")
    assert read_files(user) == {"1": "0", "2": "1", "3": "2"}
    assert "all items are done" in user.run(*command, "cp", "{}", "out/{#}")[1]


def test_inputs_with_one_name_in_two_places_are_two_items(user) -> None:
    for month in ("jan", "feb"):
        user.write(f"../{month}/sales", month)
    command = ("--done", "in.done", "--output", "out", "sh", "-c", 'cp "$1" "out/$(cat "$1")"; echo "$1"', "sh")
    for month, printed in (("jan", b"sales\n"), ("feb", b"sales\n"), ("jan", b"")):
        assert user.run("--each-file", f"../{month}/*", *command)[0] == printed
    assert read_files(user) == {"jan": "jan", "feb": "feb"}


@pytest.mark.parametrize("record", [(), ("--done", "in.done")], ids=["plain", "done"])
def test_the_files_of_a_failed_item_are_kept_apart_until_it_succeeds(user, record) -> None:
    script = 'cp "$1" out/; [ "$(cat "$1")" != corrupt ]'
    command = ("--each-file", "in/*", *record, "--max-failures", "1", "--output", "out", "sh", "-c", script, "sh")
    user.run(*command)
    user.write("in/b", "corrupt")
    assert "out.failed/b" in user.run(*command)[1]
    assert (read_files(user), read_files(user, "out.failed")) == ({"a": "1", "b": "2"}, {"b": "corrupt"})
    assert b"out.failed" not in user.run("ls")[0]
    user.write("in/b", "3")
    user.run(*command)
    assert read_files(user) == {"a": "1", "b": "3"}
    assert not (user.tree / "out.failed").exists()


def test_the_files_of_a_failed_item_go_once_its_input_is_reverted(user) -> None:
    script = 'cp "$1" out/; [ "$(cat "$1")" != corrupt ]'
    command = ("--each-file", "in/*", "--done", "in.done", "--output", "out", "sh", "-c", script, "sh")
    user.run(*command)
    user.write("in/b", "corrupt")
    assert "out.failed/b" in user.run(*command, code=1)[1]
    user.write("in/b", "2")
    assert "all items are done" in user.run(*command)[1]
    assert not (user.tree / "out.failed").exists()


def test_a_group_with_a_failed_item_replaces_nothing(user) -> None:
    script = 'cp "$1" out/; [ "$(cat "$1")" != corrupt ]'
    command = (
        "--each-file",
        "in/*",
        "--batch-size",
        "2",
        "--max-failures",
        "1",
        "--output",
        "out",
        "sh",
        "-c",
        script,
        "sh",
    )
    user.run(*command)
    user.write("in/a", "corrupt")
    assert "out/a was kept, because an item of its group has failed" in user.run(*command, code=1)[1]
    assert read_files(user) == {"a": "1", "b": "2"}


def test_an_emptied_file_is_rebuilt_and_a_log_grows(user) -> None:
    command = ("--each-file", "in/*", "--done", "in.done", "grep", "-H", "")
    assert redirect(user, "w", *command)[0] == "in/a:1\nin/b:2\n"
    user.write("in/a", "5")
    user.write("in/aa", "7")
    for _ in range(2):
        assert redirect(user, "w", *command)[0] == "in/a:5\nin/aa:7\nin/b:2\n"
    assert redirect(user, "w", "--env", "A=1", *command, code=2)[0] == "in/a:5\nin/aa:7\nin/b:2\n"
    user.write("in/b", "8")
    rows, messages = redirect(user, "a", *command)
    assert rows == "in/a:5\nin/aa:7\nin/b:2\nin/b:8\n"
    assert "keeps the earlier rows of 1 item" in messages
    (user.tree / "in/aa").unlink()
    (user.tree / "rows").unlink()
    assert redirect(user, "w", *command)[0] == "in/aa:7\nin/a:5\nin/b:8\n"
    records = map(json.loads, redirect(user, "w", "--json", *command)[0].splitlines())
    assert [record["output"] for record in records] == ["in/aa:7\n", "in/a:5\n", "in/b:8\n"]


def test_output_whose_run_is_gone_is_stale(user) -> None:
    command = ("--each", "list", "--done", "list.done")
    run = find_run(redirect(user, "w", *command, "echo")[1])
    full_id = user.daemon.client.run(run)["run"]
    record = user.tree / "list.done"
    record.write_text(record.read_text().replace(full_id, full_id[:-8] + "a" * 8))
    assert "2 results are stale, because their output has expired" in redirect(user, "w", *command, "echo", code=2)[1]
    assert "use > instead of >>" in redirect(user, "a", *command, "echo", code=2)[1]
    assert redirect(user, "w", *command, *REDO, "echo")[0] == "a\nb\n"
    assert redirect(user, "a", *command, "echo")[0] == "a\nb\n"


@pytest.mark.parametrize(("name", "size"), [("log", "4"), ("log", "1kB"), ("log.csv", "4")])
def test_the_chunks_of_a_growing_file_stay_done(user, name, size) -> None:
    header = "n\n" * name.endswith(".csv")
    command = ("--each-chunk", name, "--chunk-size", size, "--done", "log.done", "grep", "-v", "n")
    for count in (5, 6, 13, 13):
        lines = "".join(f"{number}\n" for number in range(count))
        user.write(name, header + lines)
        assert redirect(user, "a", *command)[0] == lines
    lines = lines.replace("5\n", "five\nsix\n")
    user.write(name, header + lines)
    assert redirect(user, "w", *command)[0] == lines


def test_a_chunk_that_ends_inside_a_line_is_replaced_by_its_continuation(user) -> None:
    command = ("--each-chunk", "log", "--done", "log.done", "--output", "out", "tee", "out/{#}")
    for text in ("one\ntw", "one\ntwo\nthr"):
        user.write("log", text)
        assert redirect(user, "w", *command)[0] == text
        assert read_files(user) == {"1": text}
    user.write("log", "the first\nlines of another log\n")
    assert "no longer has its 1 finished chunk" in redirect(user, "w", *command, code=2)[1]


def test_the_results_of_a_rotated_log_stay(user) -> None:
    script = 'read -r line; echo "$line" | tee "out/$line"'
    command = ("--each-chunk", "log", "--chunk-size", "1", "--done", "log.done", "--output", "out", "sh", "-c", script)
    user.write("log", "1\n2\n")
    redirect(user, "w", *command)
    user.write("log", "3\n")
    rows, messages = redirect(user, "w", *REDO, *command, code=2)
    assert rows == "1\n2\n"
    assert "log no longer has its 2 finished chunks" in messages
    assert redirect(user, "w", *KEEP, *command)[0] == "1\n2\n3\n"
    user.write("log", "3\n4\n")
    assert redirect(user, "w", *command)[0] == "1\n2\n3\n4\n"
    assert sorted(read_files(user)) == ["1", "2", "3", "4"]


def test_the_files_of_chunks_that_are_gone_are_replaced_only_by_force(user) -> None:
    command = ("--each-chunk", "log", "--chunk-size", "1", "--done", "log.done", "--output", "out", "tee", "out/{#}")
    for lines in ("123", "45", "4"):
        user.write("log", "".join(f"{line}\n" for line in lines))
        user.run("--force", *command)
        assert read_files(user) == {str(number): line for number, line in enumerate(lines, 1)}
    user.write("log", "6\n")
    assert "out/1 was kept" in user.run(*KEEP, *command, code=1)[1]
    assert read_files(user) == {"1": "4"}


def interrupt(user: User, *command: str, done: int) -> str:
    """Kill a command at its start, let its run finish `done` items, and return that run."""
    read_end, write_end = os.pipe()
    os.close(read_end)  # nothing can be delivered
    with open(write_end, "wb") as pipe, user.start(*command, stdout=pipe) as process:
        while not (line := process.stderr.readline().decode()).startswith("waiting for run"):
            assert line
        process.send_signal(signal.SIGKILL)
    run = find_run(line)
    until(lambda: user.daemon.client.run(run)["maps"][0]["done"], lambda count: count == done, WAIT_S_MAX)
    return run


def count_runs(user: User) -> int:
    return len(user.daemon.client.runs(1000)["runs"])


def test_a_repeated_command_takes_what_its_interrupted_run_has_finished(user) -> None:
    command = ("--each-file", "in/*", "--done", "in.done", "--output", "out", "sh", "scale.sh")
    interrupt(user, *command, done=2)
    user.write("rules", "FACTOR=10")
    assert "2 results are stale, because rules has changed" in scale(user, code=2)[1]
    user.write("rules", "FACTOR=1")
    assert "0 items due, 2 done" in scale(user, "--dry-run")[1]
    user.write("in/b", "3")
    printed, messages = scale(user)
    assert (printed, read_files(user)) == (["in/a", "in/b"], {"a": "1", "b": "3"})
    assert "taking 1 finished item" in messages
    assert "skipped 1 of 2 items" in messages


@pytest.mark.parametrize(
    ("tail", "expected"),
    [("row b\nro", "row b\nrow c\n"), ("row of mine\n", "row of mine\nrow b\nrow c\n"), ("row x", None)],
)
def test_a_log_is_continued_where_a_kill_has_cut_it(user, tail, expected) -> None:
    command = ("--each", "list", "--done", "list.done", "echo", "row")
    user.write("list", "a\n")
    redirect(user, "a", *command)
    record = user.tree / "list.done"
    record.write_text(record.read_text().replace('"closed": true', '"closed": false'))
    user.write("rows", f"row a\n{tail}")
    user.write("list", "a\nb\nc\n")
    if expected is None:
        rows, messages = redirect(user, "a", *command, code=2)
        assert rows == f"row a\n{tail}"
        assert "has cut a line" in messages
        user.write("rows", "row a\n")
        expected = "row b\nrow c\n"
    assert redirect(user, "a", *command)[0] == f"row a\n{expected}"
    user.write("rows", f"row a\n{expected}today: ")
    user.write("list", "d\n")
    assert redirect(user, "a", *command)[0] == f"row a\n{expected}today: row d\n"


def test_stale_results_of_an_interrupted_run_are_not_printed(user) -> None:
    command = ("--each", "list", "--done", "list.done")
    interrupt(user, *command, "echo", "old", done=2)
    assert user.run(*command, *REDO, "echo", "new")[0] == b"new a\nnew b\n"


def test_an_edit_is_applied_once_and_is_stale_if_it_is_undone(user) -> None:
    script = 'echo " footer" >>"$1"; echo "$1" >"$1-copy"; echo "$1"'
    command = ("--each-file", "in/*", "--done", "in.done", "--apply", "sh", "-c", script, "sh")
    interrupt(user, *command, done=2)
    user.write("in/c", "3")
    assert user.run(*command)[0] == b"in/a\nin/b\nin/c\n"
    assert "all items are done" in user.run(*command)[1]
    edited = read_files(user, "in")
    assert edited == {
        **{name: f"{n} footer" for n, name in enumerate("abc", 1)},
        **{f"{x}-copy": f"in/{x}" for x in "abc"},
    }
    user.write("in/a", "1")
    assert "the edit of in/a was undone" in user.run(*command, code=2)[1]
    assert user.run(*REDO, *command)[0] == b"in/a\n"
    assert read_files(user, "in") == edited


def test_records_that_edit_the_same_files_form_a_pipeline(user) -> None:
    def append(word: str, *options: str) -> list[str]:
        command = ("--each-file", "in/*", "--done", f"{word}.done", "--apply", *options)
        return user.run(*command, "sh", "-c", 'printf " $0" >>"$1"; echo "$1"', word)[0].decode().split()

    assert append("x") == append("y") == ["in/a", "in/b"]
    assert append("x") == append("y") == []
    user.write("in/a", "5")
    assert append("y") == append("x") == ["in/a"]
    assert append("y") == append("x") == []
    assert read_files(user, "in") == {"a": "5 y x", "b": "2 x y"}
    append("x", "--env", "VERSION=2", *REDO)
    assert append("y") == ["in/b"]
    assert append("x", "--env", "VERSION=2") == []


def test_a_list_of_branches_is_continued_under_its_prefix(user) -> None:
    shell(
        user.tree, "git init -q -b main . && git add -A && git -c user.name=t -c user.email=t@example.org commit -qm a"
    )
    command = ("--each", "list", "--done", "list.done", "--branch", "fix", "touch")
    interrupt(user, *command, done=2)
    runs = count_runs(user)
    user.run(*command)
    assert count_runs(user) == runs
    user.write("list", "a\nb\nc\n")
    user.run(*command)
    listing = subprocess.check_output(["git", "branch", "--list", "fix/*"], cwd=user.tree, text=True)
    assert listing.split() == ["fix/1", "fix/2", "fix/3"]
    shell(user.tree, "git branch -qD fix/2")
    assert "1 result is stale, because the branch fix/2 is missing" in user.run(*command, code=2)[1]
    user.run(*REDO, *command)
    shell(user.tree, "git cat-file -e fix/2:b && git branch -qD fix/1")
    user.run(*KEEP, *command)
    assert "all items are done" in user.run(*command)[1]
    user.write("list", "a\nc\n")
    assert "1 result is stale, because the numbers of their branches" in user.run(*command, code=2)[1]


def test_a_stale_crawl_runs_its_added_items_again(user) -> None:
    user.write("list", "seed\n")
    script = 'echo "$1$TAG"; [ "$1" != seed ] || echo page >>"$COTERIE_ADD"'
    command = ("--each", "list", "--done", "list.done", "sh", "-c", script, "sh")
    assert user.run("--first", "5", "--env", "TAG=1", *command)[0] == b"seed1\n"
    assert user.run("--env", "TAG=1", *command)[0] == b"seed1\npage1\n"
    assert "1 result is stale" in user.run("--env", "TAG=2", *command, code=2)[1]
    assert redirect(user, "w", *REDO, "--env", "TAG=2", *command)[0] == "seed2\npage2\n"
    assert redirect(user, "w", "--env", "TAG=2", *command)[0] == "seed2\npage2\n"


@pytest.mark.parametrize("is_forced", [True, False])
def test_a_result_whose_file_another_item_has_written_is_stale(user, is_forced) -> None:
    command = ("--each", "list", "--done", "list.done", "--output", "out", "sh", "-c", "echo $0 >out/file")
    user.write("list", "a\n")
    user.run(*command)
    user.write("list", "b\n")
    if not is_forced:
        (user.tree / "out/file").unlink()
    user.run(*["--force"] * is_forced, *command)
    user.write("list", "a\n")
    assert "other items have replaced their files" in user.run(*command, code=2)[1]


def test_a_file_is_rebuilt_after_what_others_have_written_to_it(user) -> None:
    for header in (b"short\n", b"a header that is longer than the whole file was\n", b""):
        with (user.tree / "rows").open("wb", buffering=0) as file:
            file.write(header)
            for _ in range(2):
                finish(user.start("--each", "list", "--done", "list.done", "echo", stdout=file), 0)
        assert (user.tree / "rows").read_bytes() == header + b"a\nb\n"


def test_an_input_that_the_script_names_counts_for_all_items(user) -> None:
    user.write("scale.sh", 'cat in/a "$1"')
    shell(user.tree, "git init -q && git add -A")
    scale(user)
    user.write("in/b", "3")
    assert scale(user)[0] == ["13"]
    user.write("in/a", "4")
    assert "1 result is stale, because in/a has changed" in scale(user, code=2)[1]


@pytest.mark.parametrize("jobs", ["1", "2"])
def test_an_input_that_another_item_imports_counts(user, jobs) -> None:
    """With one job, `a` has left its bytecode before `b` imports it."""
    user.write("lib/a.py", "value = 1")
    user.write("lib/b.py", "from lib.a import value")
    user.write("lib/c.py", "value = 3")
    shell(user.tree, "git init -q && git add -A")
    program = "import sys; print(__import__('lib.' + sys.argv[1], fromlist=['value']).value)"
    command = ("--each-file", "lib/*.py", "--done", "lib.done", "--jobs", jobs, "python3", "-c", program, "{/.}")
    assert redirect(user, "w", *command)[0] == "1\n1\n3\n"
    user.write("lib/c.py", "value = 4")
    assert redirect(user, "w", *command)[0] == "1\n1\n4\n"
    user.write("lib/a.py", "value = 2")
    assert "1 result is stale, because lib/a.py has changed" in redirect(user, "w", *command, code=2)[1]
    assert redirect(user, "w", *REDO, *command)[0] == "2\n2\n4\n"


def test_chunks_of_standard_input_are_done_once(user) -> None:
    for expected in (b"a\nb\n", b""):
        with (user.tree / "list").open() as stdin:
            assert finish(user.start("--each-chunk", "-", "--done", "a.done", "cat", stdin=stdin), 0)[0] == expected


def test_an_item_is_printed_only_once_its_files_are_written(user) -> None:
    scale(user)
    user.write("out/a", "mine")
    user.write("in/a", "5")
    printed, messages = scale(user, code=1)
    assert not printed
    assert "repeat this command with --force" in messages
    assert [scale(user, "--force")[0], scale(user)[0]] == [["in/a"], []]


def test_a_detached_run_is_taken_once_it_has_ended(user) -> None:
    command = ("--each", "list", "--done", "list.done", "sh", "-c", 'echo "$0"; [ "$0" = a ] || sleep 600')
    run = user.detach(*command)
    assert "is still going" in user.run(*command, code=2)[1]
    until(lambda: user.daemon.client.run(run)["maps"][0]["done"], bool, WAIT_S_MAX)
    user.daemon.client.cancel(run, "")
    user.write("list", "a\n")
    stdout, messages = user.run(*command)
    assert stdout == b"a\n"
    assert "nothing was started" in messages


def test_an_empty_inbox_is_no_error(user) -> None:
    command = ("--done", "in.done", "--apply", "gzip")
    for _ in range(2):
        user.run("--each-file", "in/?", *command)
    assert sorted(os.listdir(user.tree / "in")) == ["a.gz", "b.gz"]
    for pattern in ("absent/*", "in/absent"):
        assert "matches no file" in user.run("--each-file", pattern, *command, code=2)[1]


def test_items_whose_stored_results_are_lost_run_again(tmp_path) -> None:
    daemon = DaemonProcess(tmp_path / "own", settings={"isolation": "host", "slots": 2})
    init_coterie(daemon.data_dir, "lossy")
    user = User(daemon, tmp_path / "ann")
    command = ("--each", "list", "--done", "list.done", "echo")
    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        user.write("list", "a\n")
        redirect(user, "w", *command)
        user.write("list", "a\nb\n")
        run = interrupt(user, *command, done=1)
        until(lambda: daemon.client.run(run)["status"], "success".__eq__, WAIT_S_MAX)
        daemon.stop()
        shutil.rmtree(daemon.data_dir / "blobs")
        daemon.start().wait_until_ready()
        assert "1 result is stale, because their output has expired" in redirect(user, "w", *command, code=2)[1]
        assert redirect(user, "w", *REDO, *command)[0] == "a\nb\n"


def test_results_in_a_record_of_the_last_release_are_current(user) -> None:
    digest = subprocess.check_output(["sha256sum", user.tree / "in/a"], text=True).split()[0]
    key = compute_file_key("in/a", "in/a", digest).hex()
    user.write("out/a", "old")
    (user.home / "old.done").write_bytes(HEADER + encode_line(done=key, item="in/a", files=["tree/out/a"]))
    command = ("--each-file", "in/*", "--done", "../old.done", "--output", "out", "sh", "scale.sh")
    assert user.run(*command)[0] == b"in/b\n"
    user.write("rules", "FACTOR=2")
    assert "2 results are stale" in user.run(*command, code=2)[1]


def test_an_edit_of_the_last_release_is_not_applied_again(user) -> None:
    digest = subprocess.check_output(["sha256sum", user.tree / "in/a"], text=True).split()[0]
    key = compute_file_key("in/a", "in/a", digest).hex()
    (user.tree / "old.done").write_bytes(HEADER + encode_line(done=key, item="in/a"))
    user.write("in/a", "1x")
    command = ("--each-file", "in/*", "--done", "old.done", "--apply", "sh", "-c", 'printf x >>"$0"')
    assert "1 result is stale, because release 0.7.0" in user.run(*command, code=2)[1]
    user.run(*KEEP, *command)
    user.run(*command)
    assert read_files(user, "in") == {"a": "1x", "b": "2x"}


def test_registering_a_schedule_again_makes_the_same_check(user) -> None:
    user.write("show.sh", '. ./rules; echo "$1$FACTOR"')
    command = ("--each", "list", "--done", "list.done", "--cron", "0 3 1 1 *", "--name", "checked", "sh", "show.sh")

    def run_night() -> bytes:
        assert not user.daemon.run_command("trigger", "workflow_dispatch", "-w", "checked").code
        return user.read("--follow", "--done", "../collected.done", "checked")[0]

    user.run(*command)
    assert run_night() == b"a1\nb1\n"
    user.write("README", "new")
    user.run(*command)
    assert run_night() == b""
    user.write("rules", "FACTOR=2")
    assert "2 results are stale, because rules has changed" in user.run(*command, code=2)[1]
    user.run(*REDO, *command)
    assert [run_night(), run_night()] == [b"a2\nb2\n", b""]
    user.write("rules", "FACTOR=3")
    user.write("list", "a\nb\nc\n")
    user.run(*KEEP, *command)
    user.run(*command)
    user.write("rules", "FACTOR=4")
    assert "2 results are stale" in user.run(*command, code=2)[1]
    user.write("rules", "FACTOR=3")
    assert run_night() == b"c3\n"
    user.run(*command)


def test_a_trial_runs_or_only_shows_the_first_items(user) -> None:
    runs = count_runs(user)
    stdout, messages = scale(user, "--dry-run")
    assert stdout == ["sh", "scale.sh", "in/a", "sh", "scale.sh", "in/b"]
    assert "2 items due, 0 done, 0 stale" in messages
    assert user.run("--dry-run", "echo", "a b")[0] == b"echo 'a b'\n"
    assert count_runs(user) == runs
    assert not (user.tree / "in.done").exists()
    assert user.run("--each", "list", "--first", "1", "echo")[0] == b"a\n"
    assert scale(user, "--first", "1")[0] == ["in/a"]
    user.write("rules", "FACTOR=2")
    user.write("in/b", "2" * 100_000)
    report = json.loads(" ".join(scale(user, "--dry-run", "--json")[0]))
    assert [report[name] for name in ("due", "done", "stale", "reasons")] == [1, 0, 1, {"rules has changed": 1}]
    assert 100_000 < report["bytes"] < 200_000


STAGES = """
stage = $(COTERIE) exec --stale redo --each-file '$(1)/*' --done $(2).done --output $(2) --
all:
	@$(call stage,raw,sorted) sh -c 'sort "$$1" >"sorted/$$2"; echo 1$$2' sh {} {/}
	@$(call stage,sorted,counts) python3 count.py {} {/}
	@$(call stage,counts,packed) sh -c 'gzip -n <"$$1" >"packed/$$2"; echo 3$$2' sh {} {/}
"""
COUNT = """
import sys, rules
with open(f"counts/{sys.argv[2]}", "w") as counts:
    print(*filter(rules.keeps, open(sys.argv[1]).read().split()), file=counts)
print(f"2{sys.argv[2]}")
"""


def test_a_pipeline_under_make_repeats_exactly_the_affected_items(user) -> None:
    coterie = shlex.join([sys.executable, "-m", "coterie.cli", "--socket", str(user.daemon.socket)])
    user.write("Makefile", f"COTERIE = {coterie}{STAGES}")
    user.write("count.py", COUNT)
    user.write("rules.py", "keeps = bool")
    user.write("raw/a", "y\nx\n")
    user.write("raw/b", "z\n")

    def make() -> str:
        env = make_isolated_env(user.home)
        return " ".join(
            subprocess.check_output(["make", "-s"], cwd=user.tree, env=env, stdin=subprocess.DEVNULL, text=True).split()
        )

    assert [make(), make()] == ["1a 1b 2a 2b 3a 3b", ""]
    user.write("raw/c", "w\n")
    assert make() == "1c 2c 3c"
    user.write("raw/b", "v\n")
    assert make() == "1b 2b 3b"
    user.write("rules.py", "keeps = 'x'.__ne__")
    assert make() == "2a 2b 2c 3a"
    (user.tree / "counts/b").unlink()
    assert make() == "2b"
    assert subprocess.check_output("zcat packed/*", shell=True, cwd=user.tree) == b"y\nv\nw\n"
