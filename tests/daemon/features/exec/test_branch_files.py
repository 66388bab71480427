"""A try's repository has no excluded file, and a branch has nothing that Git was not told about."""

from pathlib import Path

import pytest

from coterie_protocols.errors import UserError
from support.exec_changes import ChangeRun, shell
from support.exec_submission import Submitted

COMMIT = "git add -A; git commit -q --allow-empty -m commit"
ALL_OBJECTS = "git cat-file --batch-all-objects --batch"
EDIT = "sed -i s/debug=0/debug=1/ settings"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch) -> Path:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    project = tmp_path / "project"
    project.mkdir()
    monkeypatch.chdir(project)
    shell(project, f"git init -q -b main; echo one >a; printf 'debug=0\\npassword=none\\n' >settings; {COMMIT}")
    return project


def refuse(*arguments: str) -> UserError:
    with pytest.raises(UserError) as raised:
        Submitted(list(arguments))
    return raised.value


ADD_PRIVATE = "mkdir private; echo marked >private/pay"


@pytest.mark.parametrize(
    "script",
    [
        f"{ADD_PRIVATE}; {COMMIT}; git tag -a v1 -m v1",
        f"{ADD_PRIVATE}; {COMMIT}; rm -r private; {COMMIT}",
        f"git checkout -qb side; {COMMIT}; git checkout -q main; git merge -q --no-ff --no-commit side 2>/dev/null; "
        + f"{ADD_PRIVATE}; {COMMIT}; rm -r private; {COMMIT}",
        f"{ADD_PRIVATE}; {COMMIT}; rm -r private; {COMMIT}; git replace --graft HEAD HEAD~2",
    ],
    ids=["committed", "deleted", "added by a merge", "replaced"],
)
def test_an_excluded_file_is_in_no_history_that_travels(project, script: str) -> None:
    shell(project, f"{script}; echo two >>a")
    for option in ("--apply", "--branch=fix"):
        error = refuse(option, "--exclude", "private", "true")
        assert "private/pay" in error.message
        assert "--no-history" in error.hint
    objects = shell(project, "git count-objects")
    run = ChangeRun(project, "fix", ("--exclude", "private", "--no-history"))
    assert shell(project, "git count-objects") == objects
    assert run.run("git status --porcelain; git rev-list --count HEAD; git log -p >/dev/null") == " M a\n1\n"
    assert "marked" not in run.run(f"{ALL_OBJECTS}; {EDIT}")
    assert run.deliver()
    assert shell(project, "git diff --name-only HEAD fix/2") == "a\nsettings\n"


def test_the_history_travels_if_it_has_no_excluded_file(project) -> None:
    shell(project, f"{COMMIT}; git tag -a v1 -m v1; {ADD_PRIVATE}")
    look = "git rev-list --count HEAD; git describe; git rev-parse HEAD"
    head = shell(project, "git rev-parse HEAD")
    assert ChangeRun(project, options=("--exclude", "private")).run(look) == f"2\nv1\n{head}"
    for options in (("--no-history",), ("--exclude", ".git")):
        assert ChangeRun(project, options=options).run(look) == f"1\nv1\n{head}"


def test_untracked_files_stay_behind_and_are_named(project, capsys) -> None:
    shell(project, "echo marked | tee notes .env.local; echo new >staged; git add staged; git rm -q --cached a")
    shell(project, f"git init -q nested; cd nested; echo marked >inner; {COMMIT}")
    run = ChangeRun(project, "fix")
    messages = capsys.readouterr().err
    assert "no branch would have them: a, nested, notes\n" in messages
    assert "git add" in messages
    assert ".env.local: it looks like credentials" in messages
    seen = run.run(f"ls -A | grep -vx .git; {EDIT}")
    assert run.deliver()
    assert seen == shell(project, "git ls-tree --name-only fix/1") == "settings\nstaged\n"


@pytest.mark.parametrize(
    "arguments",
    [
        ("python3", "new.py"),
        ("python3", "-m", "new"),
        ("--each-file", "*.py", "cat"),
        ("--setup", "python3 new.py", "true"),
        ("--each", "new.py", "cat", "new.py"),
    ],
)
def test_a_command_that_names_an_untracked_file_is_refused(project, arguments: tuple[str, ...]) -> None:
    shell(project, "echo pass >new.py")
    error = refuse("--branch", "fix", *arguments)
    assert "new.py" in error.message
    assert "git add" in error.hint
    assert Submitted(["--branch", "fix", "--include", "new.py", *arguments]).jobs
    shell(project, "git add new.py")
    assert Submitted(["--branch", "fix", *arguments]).jobs


@pytest.mark.parametrize("name", ["id_rsa", "settings", "link"])
def test_what_only_include_sends_is_in_no_branch(project, name: str) -> None:
    shell(project, f"touch ../outside; ln -s ../outside link; {COMMIT}")
    shell(project, f"git update-index --skip-worktree settings; echo marked >>{name}")
    run = ChangeRun(project, "fix", ("--include", name))
    assert "marked" in run.run(f"cat {name}; echo two | tee -a a {name}")
    assert run.left == [name]
    assert run.deliver()
    assert shell(project, "git diff --name-only HEAD fix/1") == "a\n"
    assert "marked" not in shell(project, ALL_OBJECTS)


@pytest.mark.parametrize(
    ("flag", "options"), [("--skip-worktree", ()), ("--assume-unchanged", ("--include", "sett*", "--include", ".en*"))]
)
def test_a_branch_has_no_hidden_edit(project, capsys, flag: str, options: tuple[str, ...]) -> None:
    shell(project, f"cp settings .env; {COMMIT}; git update-index {flag} a settings .env")
    shell(project, "sed -i s/none/marked/ settings .env")
    run = ChangeRun(project, "fix", options)
    assert capsys.readouterr().err == "sent as committed, without the edits hidden from Git: .env, settings\n"
    assert b"marked" not in (project.parent / "source.tar").read_bytes()
    assert run.run(f"{EDIT}; cat .env") == "debug=0\npassword=none\n"
    assert run.deliver()
    assert shell(project, "git show fix/1:settings") == "debug=1\npassword=none\n"
    assert "marked" not in shell(project, ALL_OBJECTS)


def test_a_hidden_edit_after_a_staged_one_is_refused(project) -> None:
    shell(project, f"{EDIT}; git add settings; git update-index --skip-worktree settings; echo marked >>settings")
    assert "settings" in refuse("--branch", "fix", "true").message


def test_a_submodule_travels_as_the_branch_has_it(project) -> None:
    shell(project, f"git init -q sub; cd sub; echo 1 >inner; {COMMIT}; echo 1 >new; cd ..; ({COMMIT}) 2>/dev/null")
    assert ChangeRun(project, "fix").run("ls sub") == "inner\n"
    shell(project, "echo 2 >>sub/inner")
    assert "--include sub" in refuse("--branch", "fix", "true").hint
    assert ChangeRun(project, "fix", ("--include", "sub")).run("cat sub/inner") == "1\n2\n"
