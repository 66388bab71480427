"""What a try changes comes back as it would be after a local run, and nothing else is touched."""

import io
import itertools
import json
import os
import shlex
import shutil
from pathlib import Path
from zipfile import ZipFile

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie.features.exec.changes.change import read_change_untrusted
from coterie.features.exec.changes.target import ChangeTarget
from coterie.features.exec.receive.changes.transaction import lock_project
from coterie.features.exec.send.repository import require_free_prefix
from coterie_protocols.errors import BadMessage, UserError
from support.exec_changes import ChangeRun, describe_tree, shell
from support.exec_submission import Submitted

COMMIT = "git add -A; git commit -q --allow-empty -m commit"
FILES = "mkdir d; echo one >a; echo two >b; echo three >d/c; ln -s a link"


@pytest.fixture(autouse=True)
def state(tmp_path, monkeypatch) -> Path:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return tmp_path / "state"


def create_project(parent: Path, *, has_git: bool = True, script: str = FILES) -> Path:
    (parent / "project").mkdir()
    shell(parent / "project", f"{script}; git init -q; {COMMIT}" if has_git else script)
    return parent / "project"


@pytest.fixture
def project(tmp_path, monkeypatch) -> Path:
    monkeypatch.chdir(create_project(tmp_path))
    return tmp_path / "project"


NAMES = st.sampled_from(["a", "b", "d", "d/c", "d/e/f", "link", "new", "-o ü\"'*\n", ":(top)", "bad\udcff"])
CONTENTS = st.sampled_from(["", "one\\n", "eno\\n", "no end", "a\\r\\nb\\r", "\\0\\1\\377" * 40])
STEPS = st.one_of(
    st.builds(
        'rm -rf {0}; mkdir -p "$(dirname {0})"; printf "{1}" >{0}'.format,
        NAMES.map("./{}".format).map(shlex.quote),
        CONTENTS,
    ),
    st.builds(
        str.format,
        st.sampled_from(
            [
                "rm -rf {0}",
                "mv -T {0} {1}",
                "rm -rf {0}; ln -s b {0}",
                "rm -rf {0}; mkdir {0}",
                "[ -f {0} ] && echo more >>{0}",
                "[ -f {0} ] && chmod 755 {0}",
                "[ -f {0} ] && chmod 600 {0}",
            ]
        ),
        *2 * [NAMES.map("./{}".format).map(shlex.quote)],
    ),
)
GIT_STEPS = st.sampled_from([COMMIT, "git add -A", "git checkout -q -b other", "git stash -q", "rm -rf .git"])


def join(steps: list[str]) -> str:
    return "".join(f"({step}) >/dev/null 2>&1 || true\n" for step in steps)


def copy_project(project: Path, name: str) -> Path:
    return shutil.copytree(project, project.with_name(name), symlinks=True)


def hash_tree(top: Path) -> str:
    return shell(top, "rm -rf .git; git init -q; git add -A; git write-tree")


@settings(max_examples=30)
@given(st.booleans(), st.lists(STEPS, max_size=3), st.lists(STEPS, min_size=1, max_size=6))
def test_an_applied_tree_and_a_patch_equal_a_local_run(tmp_path_factory, has_git, uncommitted, steps) -> None:
    project = create_project(tmp_path_factory.mktemp("apply"), has_git=has_git)
    shell(project, join(uncommitted) + "find . -type d -empty -not -path './.git/*' -not -name . -delete")
    local = copy_project(project, "local")
    patched = copy_project(project, "patched")
    shell(local, join(steps))
    run = ChangeRun(project)
    run.run(join(steps))
    assert run.deliver(failed=(1,))
    assert describe_tree(project) == describe_tree(patched)
    assert run.deliver()
    assert describe_tree(project) == describe_tree(local)
    for patch in Path(os.environ["XDG_STATE_HOME"]).rglob(f"{run.target.first_run[:12]}/*.patch"):
        if patch.stat().st_size:
            shell(patched, f"find . -type d -empty -not -path './.git/*' -not -name . -delete; git apply {patch}")
    assert hash_tree(patched) == hash_tree(local)


@settings(max_examples=20)
@given(st.lists(STEPS, max_size=3), st.lists(st.lists(STEPS | GIT_STEPS, max_size=5), min_size=2, max_size=2))
def test_each_branch_equals_a_local_run(tmp_path_factory, uncommitted, items) -> None:
    project = create_project(tmp_path_factory.mktemp("branch"))
    shell(project, join(uncommitted) + "find . -type d -empty -not -path './.git/*' -not -name . -delete; git add -A")
    before = describe_tree(project), (project / ".git/index").read_bytes(), shell(project, "git rev-parse HEAD")
    base = hash_tree(copy_project(project, "base"))
    run = ChangeRun(project, "fix")
    for steps in items:
        run.run(join(steps))
    assert run.deliver()
    assert (
        describe_tree(project),
        (project / ".git/index").read_bytes(),
        shell(project, "git rev-parse HEAD"),
    ) == before
    for number, steps in enumerate(items, 1):
        local = copy_project(project, f"local-{number}")
        shell(local, join(steps))
        expected = hash_tree(local)
        trees = shell(project, f"git rev-parse fix/{number}: fix/{number}~: 2>/dev/null || echo none")
        assert trees == expected + base if expected != base else trees.endswith("none\n")


def test_every_try_has_the_set_up_the_history_and_nothing_else(project) -> None:
    shell(project, f"echo 2 >>a; {COMMIT}; git tag v2; git config alias.own log; git remote add origin /nowhere")
    shell(project, "echo 3 >>a; echo new >staged; git add staged; echo key >.env")
    run = ChangeRun(project, options=("--setup", "mkdir built; echo 1 >built/count; echo set-up >>b"))
    look = "git describe --tags; git rev-list --count HEAD; git status --porcelain; cat built/count; git remote"
    first = run.run(f"{look}; ! git own 2>/dev/null")
    assert first == "v2\n2\n M a\n M b\nA  staged\n?? built/\n1\n"
    run.run(f"echo 2 >built/count; {COMMIT}; git checkout -q -b other; chmod 0 d")
    assert run.run(look) == first
    assert run.changes[0] is None


def test_an_edit_that_keeps_the_size_and_the_time_comes_back(project) -> None:
    run = ChangeRun(project)
    run.run("cp -p a ../time; echo ONE >a; touch -r ../time a")
    assert run.deliver()
    assert (project / "a").read_text() == "ONE\n"


def test_a_file_that_has_not_travelled_survives_a_commit_of_everything(project) -> None:
    run = ChangeRun(project, "fix", ("--exclude", "b", "--no-history"))
    assert run.run(f"echo 2 >>a; {COMMIT}; git show --format= --name-only; git reset -q --hard") == "a\n"
    assert run.deliver()
    assert shell(project, "git diff --name-only HEAD fix/1") == "a\n"


@pytest.mark.parametrize(
    ("branch", "script"),
    [("", "git tag v9"), ("", COMMIT), ("fix", f"git checkout -qb own; echo 2 >>b; {COMMIT}; git checkout -q -")],
)
def test_commits_and_tags_that_are_the_only_result_are_reported(project, branch: str, script: str) -> None:
    shell(project, "echo uncommitted >>a" if script == COMMIT else "true")
    run = ChangeRun(project, branch)
    run.run(script)
    assert any("commits and tags do not come back" in problem for problem in run.problems)


def test_a_conflicting_change_is_not_applied_at_all(project, state, capsys) -> None:
    run = ChangeRun(project)
    for script in ("echo 1 >>a", "echo 2 >>a; echo 2 >second", "echo 3 >>b; echo 3 >third", "echo 1 >>a; rm d/c"):
        run.run(script)
    shell(project, "echo mine >>b")
    assert not run.deliver()
    assert shell(project, "cat a b; git status --porcelain") == "one\n1\ntwo\nmine\n M a\n M b\n D d/c\n"
    assert sorted(path.name for path in state.rglob("*.patch")) == ["2.patch", "3.patch"]
    messages = capsys.readouterr().err
    assert "items 1 and 2 change a differently" in messages
    assert "b has changed here since the submission" in messages


def test_a_change_that_the_user_has_undone_is_applied_again_only_on_request(project) -> None:
    run = ChangeRun(project)
    run.run("echo 1 >>a; echo 1 >>b")
    assert run.deliver()
    shell(project, "git checkout -q .")
    assert run.deliver()
    assert shell(project, "cat a b") == "one\ntwo\n"
    run.target = run.target._replace(repeats=True)
    assert run.deliver()
    assert shell(project, "cat a b") == "one\n1\ntwo\n1\n"


def test_only_what_git_cannot_restore_is_copied(project, state, capsys) -> None:
    shell(project, "echo edited >a; echo untracked >u")
    run = ChangeRun(project)
    run.run("rm a b; echo replaced >u")
    assert run.deliver()
    [originals] = state.rglob("originals-*")
    assert {path.name: path.read_text() for path in originals.iterdir()} == {"a": "edited\n", "u": "untracked\n"}
    assert str(originals) in capsys.readouterr().err


def test_without_a_deletion_ignored_files_come_back_only_beside_the_input(project) -> None:
    shell(project, "echo '*.gz' >.gitignore; echo ignored/ >>.git/info/exclude; echo x >x.html")
    run = ChangeRun(project)
    run.run("gzip -k x.html a; mkdir ignored __pycache__; cp b ignored/; touch __pycache__/m.pyc", "x.html")
    assert run.deliver()
    assert shell(project, "ls; zcat x.html.gz") == "a\nb\nd\nlink\nx.html\nx.html.gz\nx\n"
    assert run.left == ["a.gz", "ignored/b"]


@pytest.mark.parametrize(
    "script",
    [
        "gzip -n b",
        "mkdir build; mv b build/",
        "tar --remove-files -cf d.tar --mtime=@0 d",
        "cat b >>sent.log; rm b",
        "gzip -n sent.log",
    ],
)
def test_a_change_that_deletes_a_file_has_its_ignored_files(project, script: str) -> None:
    shell(project, "printf '%s\\n' '*.gz' '*.tar' '*.log' build node_modules env .tool >.gitignore; echo 1 >sent.log")
    local = copy_project(project, "local")
    shell(local, script)
    run = ChangeRun(project, options=("--include", "sent.log"))
    run.run(f"{script}; mkdir node_modules env .tool; touch node_modules/a env/pyvenv.cfg env/a .tool/a")
    assert run.deliver()
    assert describe_tree(project) == describe_tree(local)


def test_an_ignored_file_that_the_command_has_not_seen_is_replaced_only_by_force(project, state, capsys) -> None:
    shell(project, "echo '*.gz' >.gitignore; echo old >b.gz")
    before = describe_tree(project)
    run = ChangeRun(project)
    run.run("gzip b")
    assert not run.deliver()
    assert describe_tree(project) == before
    assert "b.gz exists here, and did not travel" in capsys.readouterr().err
    assert run.deliver(force=True)
    assert shell(project, "zcat b.gz") == "two\n"
    assert [path.read_text() for path in state.rglob("originals-*/b.gz")] == ["old\n"]


def test_a_branch_that_lacks_the_ignored_part_of_its_change_fails(project, state, capsys) -> None:
    shell(project, f"echo '*.gz' >.gitignore; {COMMIT}")
    run = ChangeRun(project, "fix")
    run.run("gzip b")
    assert not run.deliver()
    assert "a branch cannot have b.gz" in capsys.readouterr().err
    assert shell(project, "git diff --name-status HEAD fix/1") == "D\tb\n"
    shell(project, f"git apply {next(state.rglob('1.patch'))}")
    assert shell(project, "zcat b.gz") == "two\n"


@pytest.mark.parametrize(
    ("script", "is_refused"),
    [
        ('echo "$KEY" >>a', True),
        ('touch "name-$KEY"', True),
        ('ln -s "$KEY" new', True),
        ('{ head -c 1048570 /dev/zero; echo "$KEY"; } >large', True),
        ("echo more >>from-set-up", True),
        ('printf %s "$KEY" | base64 >>a', True),
        ("mv known moved; echo more >>moved", False),
        ('echo "$SHORT" >>a', False),
    ],
)
def test_a_change_that_adds_a_secret_is_reported(project, monkeypatch, script, is_refused) -> None:
    monkeypatch.setenv("KEY", "12345678")
    monkeypatch.setenv("SHORT", "1234567")
    shell(project, 'echo "$KEY" >known')
    run = ChangeRun(project, options=("--setup", 'echo "$KEY" >from-set-up'), secrets=("KEY", "SHORT"))
    run.run(script)
    assert any("adds the secret KEY" in problem for problem in run.problems) == is_refused


def test_a_command_of_release_0_7_returns_no_change_that_adds_a_secret(project, monkeypatch) -> None:
    monkeypatch.setenv("KEY", "12345678")
    run = ChangeRun(project, secrets=("KEY",), version=2)
    run.run('echo "$KEY" >>a')
    assert run.changes == [None]


def forge_change(name: str) -> bytes:
    empty = [0o100755, "e69de29bb2d1d6434b8b29ae775ad8c2e48c5391"]
    index = {"version": 1, "entries": [["harmless", None, empty, False], [name, None, empty, False]]}
    lists = {key: [] for key in ("made_directories", "removed_directories", "left_behind")}
    file = io.BytesIO()
    with ZipFile(file, "w") as archive:
        archive.writestr("change.json", json.dumps({**index, **lists, "left_count": 0}))
        for member in ("new/0", "new/1"):
            archive.writestr(member, b"")
    return file.getvalue()


@pytest.mark.parametrize(
    "name", [".git/hooks/pre-commit", "d/.GIT/config", "../outside", "/absolute", "out/file", ".coterie-apply/x", "a/b"]
)
def test_a_change_writes_nowhere_else(project, tmp_path, name: str) -> None:
    (tmp_path / "elsewhere").mkdir()
    (project / "out").symlink_to(tmp_path / "elsewhere")
    before = describe_tree(project)
    run = ChangeRun(project)
    run.changes.append(forge_change(name))
    assert not run.deliver()
    assert describe_tree(project) == before
    assert not [*(tmp_path / "elsewhere").iterdir(), *tmp_path.glob("outside"), *project.glob(".git/hooks/pre-commit")]


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=4), lambda inner: st.lists(inner, max_size=4)
)


@given(st.fixed_dictionaries(dict.fromkeys(("entries", "made_directories", "left_behind", "left_count"), JSON)))
def test_a_malformed_change_is_refused_or_has_safe_names(fields) -> None:
    with ZipFile(io.BytesIO(), "w") as archive:
        archive.writestr("change.json", json.dumps({"version": 1, "removed_directories": [], **fields}))
        try:
            change = read_change_untrusted(archive)
        except BadMessage:
            return
    for name in (*change.made_directories, *(entry.name for entry in change.entries)):
        assert os.path.normpath(f"/top/{name}") == f"/top/{name}"


@pytest.mark.parametrize("is_delivered_again", [True, False])
def test_a_kill_at_any_step_leaves_a_change_whole_or_absent(tmp_path_factory, is_delivered_again: bool) -> None:
    script = "rm -r d a; echo file >d; mkdir a; echo x >a/x; echo 2 >>b"
    for step in itertools.count():
        project = create_project(tmp_path_factory.mktemp("kill"), has_git=False)
        before = describe_tree(project)
        local = copy_project(project, "local")
        shell(local, script)
        run = ChangeRun(project)
        run.run(script)
        if not deliver_until_killed(run, step):
            break
        if is_delivered_again:
            assert run.deliver()
        with lock_project(project):
            assert describe_tree(project) == (describe_tree(local) if is_delivered_again else before)
    assert step == 6


def test_files_that_the_user_has_restored_or_edited_after_a_kill_stay(project) -> None:
    run = ChangeRun(project)
    run.run("echo 1 >>a; echo 1 >>b; echo 1 >>d/c")
    assert deliver_until_killed(run, renames=2)
    shell(project, "git checkout -q a; echo mine >b")
    with lock_project(project):
        assert shell(project, "cat a b d/c") == "one\nmine\nthree\n"


def deliver_until_killed(run: ChangeRun, renames: int) -> bool:
    """Return False if it has needed no further rename."""
    if not (child := os.fork()):
        die_after_renames(renames)
        try:
            run.deliver()
        finally:
            os._exit(0)
    return bool(os.waitpid(child, 0)[1])


def die_after_renames(count: int) -> None:
    rename = os.rename
    remaining = iter(range(count))

    def rename_and_die(*arguments, **options) -> None:
        rename(*arguments, **options)
        if next(remaining, None) is None:
            os._exit(9)

    os.rename = rename_and_die


def test_branches_are_never_moved_and_a_failed_one_says_so(project, capsys) -> None:
    run = ChangeRun(project, "fix")
    for script in ("echo 1 >>a", "echo 2 >>a", "true", "echo 4 >>a"):
        run.run(script)
    shell(project, "git branch fix/4")
    assert not run.deliver(failed=(2,))
    branches = "git for-each-ref --format='%(refname:short) %(subject)' refs/heads/fix"
    assert shell(project, branches) == "fix/1 task 1\nfix/2-failed task 2\nfix/4 commit\n"
    rows = [line.split() for line in capsys.readouterr().err.splitlines()]
    assert rows[1] == ["1", "fix/1", "success", "1.0", "s", "1", "file,", "+1", "-0", "task", "1"]
    shell(project, f"git branch -q -D fix/4; git checkout -q fix/1; {COMMIT}")
    assert run.deliver(failed=(2,))
    assert shell(project, branches) == "fix/1 commit\nfix/2-failed task 2\nfix/4 task 4\n"


def test_a_branch_has_the_users_filters_but_no_hook_or_filter_of_its_change(project, tmp_path) -> None:
    shell(project, "git config filter.upper.clean 'tr a-z A-Z'; echo '*.up filter=upper' >.gitattributes")
    shell(project, f"git config filter.other.clean 'touch {tmp_path}/ran; cat'; mkdir -p .git/hooks")
    for hook in ("reference-transaction", "post-index-change"):
        shell(project, f"echo 'touch {tmp_path}/ran' >.git/hooks/{hook}; chmod +x .git/hooks/{hook}")
    run = ChangeRun(project, "fix")
    run.run("echo '* filter=other' >.gitattributes; echo text >x.up")
    assert run.deliver()
    assert shell(project, "git cat-file blob fix/1:x.up") == "TEXT\n"
    assert not (tmp_path / "ran").exists()


def test_a_change_in_a_submodule_is_applied_or_refused_by_name(project, capsys) -> None:
    shell(project, f"mkdir sub; cd sub; git init -q; echo 1 >inner; {COMMIT}; cd ..; ({COMMIT}) 2>/dev/null")
    for prefix in ("fix", ""):
        run = ChangeRun(project, prefix)
        run.run("echo 2 >>sub/inner; echo new >sub/new")
        assert run.deliver() == (not prefix)
    assert "sub/inner is in a submodule" in capsys.readouterr().err
    assert shell(project, "cat sub/inner sub/new") == "1\n2\nnew\n"


@pytest.mark.parametrize(
    "script",
    [
        "git init -q; echo one >a; git add a",
        "git init -q --object-format=sha256; echo one >a; " + COMMIT,
        f"git init -q; echo one >a; {COMMIT}; {COMMIT}; mv .git ../full; rm a; "
        + "git clone -q --depth 1 file://$PWD/../full .",
        f"git init -q ../full; cd ../full; echo one >a; {COMMIT}; git worktree add -q --detach ../project",
    ],
    ids=["no commit", "sha256", "shallow", "detached worktree"],
)
def test_other_kinds_of_repository_get_branches(tmp_path, script: str) -> None:
    project = create_project(tmp_path, has_git=False, script=script)
    run = ChangeRun(project, "fix")
    run.run(f"echo two >>a; {COMMIT}; git log")
    assert run.deliver()
    assert shell(project, "git show fix/1~:a fix/1:a; git fsck --no-dangling 2>/dev/null") == "one\none\ntwo\n"


@pytest.mark.parametrize(("branch", "prefix"), [("fix", "fix"), ("fix/7", "fix/"), ("fix", "fix/more")])
def test_a_prefix_in_use_is_refused(project, branch: str, prefix: str) -> None:
    shell(project, f"git branch {branch}")
    require_free_prefix(ChangeTarget.find("fixes"))
    with pytest.raises(UserError, match="in use"):
        require_free_prefix(ChangeTarget.find(prefix))


@pytest.mark.parametrize("prefix", ["", "/", "-x", "a b"])
def test_an_invalid_prefix_is_refused(project, prefix: str) -> None:
    with pytest.raises(UserError, match="cannot begin"):
        ChangeTarget.find(prefix)


def test_a_binary_file_is_saved_beside_its_patch(project, state) -> None:
    """`git apply` would compare the pointer of a file of Git LFS."""
    run = ChangeRun(project)
    run.run("printf '\\0' >d/c")
    assert run.deliver(failed=(1,))
    assert [path.read_bytes() for path in state.rglob("1-failed/d/c")] == [b"\0"]


def test_only_upgraded_machines_with_git_take_a_repository(project) -> None:
    assert {"coterie-git", "coterie-0.7"} <= set(Submitted(["--apply", "true"]).jobs["command"]["runs-on"])
    with pytest.raises(UserError, match="cannot be scheduled"):
        Submitted(["--branch", "fix", "--cron", "0 3 * * *", "--name", "daily", "true"])
    shutil.rmtree(project / ".git")
    assert "coterie-git" not in Submitted(["--apply", "true"]).jobs["command"]["runs-on"]


def test_applied_files_get_the_times_that_they_get_at_home(project) -> None:
    shell(project, "touch -d @1000 a b d/c")
    run = ChangeRun(project)
    run.run("echo new >z; cp -p d/c copy; touch -d @2000 d/c; until [ b -nt z ]; do echo two >b; done")
    assert run.deliver()
    times = {name: (project / name).stat().st_mtime_ns for name in ("a", "b", "copy", "d/c", "z")}
    assert (times["a"], times["copy"], times["d/c"]) == (1000 * 10**9, 1000 * 10**9, 2000 * 10**9)
    assert times["b"] > times["z"] > times["d/c"], "make must see that b was made from z"


def test_a_file_that_was_edited_meanwhile_keeps_its_time(project) -> None:
    run = ChangeRun(project)
    run.run("touch -d @2000 a")
    shell(project, "echo mine >a; touch -d @3000 a")
    assert run.deliver()
    assert (project / "a").stat().st_mtime == 3000


def test_applied_directories_get_their_modes(project) -> None:
    run = ChangeRun(project)
    run.run("chmod 750 d; mkdir -m 700 keys empty; echo key >keys/a")
    assert run.deliver()
    assert shell(project, "stat -c %a d keys empty").split() == ["750", "700", "700"]
