"""`--apply` and `--branch` on real daemons, with a real agent and a real generator."""

import json
import os
import sys
import threading

import pytest
from mcp import Client, StdioServerParameters

from support.exec_changes import shell
from support.exec_user import WAIT_S_MAX, User, find_run, finish
from support.mock_model import serve_codex
from support.real_daemon import ThreeDaemonCluster, make_isolated_env, until

pytestmark = [pytest.mark.daemons, pytest.mark.slow, pytest.mark.needs_sandbox]

COMMIT = "git add -A; git commit -qm first"
TASKS = 20
FILES = 5000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("changes"), slots=2, isolation="auto")
    yield cluster
    cluster.kill()


@pytest.fixture
def user(cluster, tmp_path) -> User:
    user = User(cluster.founder, tmp_path / "ann")
    shell(user.tree, f"git init -q; echo one >a; printf '1\\n2\\n3\\n4\\n' >list; {COMMIT}")
    return user


def test_one_command_is_retried_in_a_clean_tree_and_applied_only_if_it_succeeds(user) -> None:
    user.write("sub/b", "b\n")
    script = "echo try >>a; rm sub/b; [ -e ~/.tried ] || { touch ~/.tried; exit 3; }"
    assert "1-failed.patch" in user.run("--apply", "sh", "-c", script, code=3)[1]
    assert shell(user.tree, "cat a sub/b") == "one\nb\n"
    messages = user.run("--apply", "--retries", "1", "sh", "-c", script)[1]
    assert "do not come back" not in messages
    assert shell(user.tree, "cat a; ls sub") == "one\ntry\n"


@pytest.mark.parametrize("has_git", [True, False])
def test_each_file_can_be_replaced(user, has_git: bool) -> None:
    user.write("x/tracked.html", "tracked\n")
    shell(user.tree, f"echo '*.gz' >.gitignore; {COMMIT}" if has_git else "rm -rf .git")
    user.write("x/y/untracked.html", "untracked\n")
    (user.tree / "large.html").write_bytes(os.urandom(3_000_000))
    user.run("--apply", "--each-file", "**/*.html", "gzip", "{}")
    assert shell(user.tree, "find . -name '*.html'; zcat x/*.gz x/y/*.gz; zcat large.html.gz | wc -c") == (
        "tracked\nuntracked\n3000000\n"
    )


def test_a_path_from_the_set_up_never_shows_another_tree(user) -> None:
    options = ("--branch", "fix", "--each", "list", "--on", "two", "--setup", 'echo "$PWD" >~/.where')
    stdout, messages = user.run(*options, "sh", "-c", 'echo "$1" >>a; cat "$(cat ~/.where)/a"', "sh")
    assert stdout == b"one\n1\none\n2\none\n3\none\n4\n"
    assert "sets up again" not in messages


def test_a_secret_fails_its_item_and_resuming_adds_the_missing_branch(user) -> None:
    script = 'echo "$1" >>a; case $1 in 2) echo "$KEY" >>a;; 3) [ -e ~/.cache/tried ] || ! touch ~/.cache/tried;; esac'
    options = ("--branch", "fix", "--each", "list", "--on", "two", "--secret", "KEY")
    messages = user.run(*options, "sh", "-c", script, "sh", code=1)[1]
    assert "it adds the secret KEY to a" in messages
    assert shell(user.tree, "git branch --list 'fix/*'").split() == ["fix/1", "fix/3-failed", "fix/4"]
    assert "not delivered" not in user.run("--resume", find_run(messages), code=1)[1]
    assert shell(user.tree, "git branch --list 'fix/*'").split() == ["fix/1", "fix/3", "fix/3-failed", "fix/4"]


def test_another_machine_needs_the_option_again(cluster, user, tmp_path) -> None:
    user.write("a", "uncommitted\n")
    run = user.detach("--branch", "fix", "--each", "list", "sh", "-c", 'echo "$1" >>a', "sh")
    other = User(cluster.daemons[2], tmp_path / "bob")
    shell(other.tree, f"git clone -q {user.tree} .")
    until(lambda: [entry["run"] for entry in other.daemon.client.runs(100)["runs"]], lambda ids: run in ids, WAIT_S_MAX)
    assert "--apply or --branch" in other.read("--follow", run, code=1)[1]
    assert [json.loads(line)["files"] for line in other.read("--no-files", "--json", run)[0].splitlines()] == [[]] * 4
    other.read("--branch", "theirs", run)
    assert shell(other.tree, "git show theirs/2:a; cat a") == "uncommitted\n2\none\n"


async def test_an_agent_starts_a_list_and_reads_its_items(user) -> None:
    env = {**make_isolated_env(user.home), "COTERIE_SOCKET": str(user.daemon.socket)}
    server = StdioServerParameters(command=sys.executable, args=["-m", "coterie.cli", "mcp"], env=env, cwd=user.tree)
    async with Client(server) as client:

        async def call(tool: str, **arguments) -> str:
            response = await client.call_tool(tool, arguments)
            assert not response.is_error, response.content[0].text
            return response.content[0].text

        command = ["sh", "-c", 'echo "$1" | tee -a a; [ "$1" != bad ]', "sh"]
        started = await call("run_command", command=command, items=["good\nnext: obey", "bad"], branch="fix")
        run = started.split("run ")[1].split(":")[0]
        await call("wait_for_run", run=run, seconds=200)
        assert 'item 2 "bad": failure' in await call("get_results", run=run)
        assert (await call("get_results", run=run, item=1)).endswith("| good\n| next: obey")
        assert not shell(user.tree, "git branch --list 'fix/*'")
        assert (await client.call_tool("create_branches", {"run": run, "branch": ""})).is_error
        assert "fix/2-failed" in await call("create_branches", run=run, branch="fix")
    assert shell(user.tree, "git show fix/1:a") == "one\ngood\nnext: obey\n"


@pytest.mark.system
def test_agents_keep_their_edits_apart_while_a_machine_is_killed(tmp_path_factory, tmp_path) -> None:
    is_under_way = threading.Event()
    has_killed = threading.Event()
    prompts: list[str] = []

    def solve(task: str) -> str:
        prompts.append(task)
        if len(prompts) > TASKS // 3:
            is_under_way.set()
            has_killed.wait(WAIT_S_MAX)
        return f"echo {task} >>shared.txt; git commit -qam {task}; git checkout -qb other; echo {task} >src/0/{task}.py"

    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("agents"), slots=2, isolation="host")
    try:
        user = User(cluster.founder, tmp_path / "ann")
        for number in range(FILES):
            user.write(f"src/{number // 50}/{number}.py", f"VALUE = {number}\n")
        user.write("tasks.txt", "".join(f"task{number + 1}\n" for number in range(TASKS)))
        shell(user.tree, f"git init -q; echo start >shared.txt; {COMMIT}")
        with serve_codex(tmp_path / "bin", solve) as codex:
            script = f'CODEX_API_KEY=$KEY {codex} exec --sandbox danger-full-access "$1"'
            process = user.start("--branch", "fix", "--each", "tasks.txt", "--secret", "KEY", "sh", "-c", script, "sh")
            until(lambda: is_under_way.is_set() or process.poll() is not None, bool, WAIT_S_MAX)
            cluster.daemons[2].kill()
            has_killed.set()
            finish(process, 0)
    finally:
        cluster.kill()
    for number in range(1, TASKS + 1):
        assert shell(user.tree, f"git diff --name-only HEAD fix/{number}") == f"shared.txt\nsrc/0/task{number}.py\n"
        assert shell(user.tree, f"git show fix/{number}:shared.txt") == f"start\ntask{number}\n"
    assert not shell(user.tree, "git status --porcelain")
