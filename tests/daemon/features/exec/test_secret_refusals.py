"""A command is refused if one of its inputs contains the value of a secret."""

import base64
import json
import os
import shlex
from contextlib import ExitStack
from pathlib import Path

import pytest

from coterie.formats.checked_secrets import CHECKED_FILE_BYTES_MAX, CHECKED_VARIABLE
from coterie_protocols.errors import UserError
from support.exec_changes import shell
from support.exec_submission import Submitted

VALUE = "hidden-value"
COMMIT = "git add -A; git -c user.name=Ann -c user.email=ann@example.org commit -qm start"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch) -> Path:
    project = tmp_path / "project"
    project.mkdir()
    monkeypatch.chdir(project)
    monkeypatch.setenv("KEY", VALUE)
    monkeypatch.setenv("TOKEN", "another-value")
    shell(project, f"git init -q; echo ignored >.gitignore; echo one >tracked; {COMMIT}")
    (tmp_path / "list").write_text(f"a\nhttps://example.org/?key={VALUE}\n")
    (tmp_path / "rows.csv").write_text(f"a,b\n1,{VALUE}\n")
    return project


def submit(command_line: str) -> Submitted:
    return Submitted(["--secret", "KEY", *shlex.split(command_line)])


@pytest.mark.parametrize(
    ("script", "command_line", "subject"),
    [
        ("", f"echo 'Authorization: {VALUE}'", "the command"),
        ("", f"echo {base64.b64encode(f'ann:{VALUE}'.encode()).decode()}", "the command"),
        ("", f"--reveal-secret KEY echo {VALUE}", "the command"),
        ("", f"--setup 'echo {VALUE}' true", "--setup"),
        ("", f"--name {VALUE} true", "an option"),
        ("", f"--env COPY={VALUE} true", "the variable COPY"),
        ("", "--each ../list echo", "the list"),
        ("", "--each ../list --cron '0 3 * * *' --name nightly echo", "the list"),
        ("", "--each-row ../rows.csv echo {b}", "the list"),
        ("", "--each-chunk ../list cat", "the list"),
        ("", "--each-file ../list cat", "../list"),
        ('echo "$KEY" >notes', "true", "notes"),
        ('echo "$KEY" >notes', "--reveal-secret KEY true", "notes"),
        ('echo "$KEY" >notes; git add notes', "true", "notes"),
        ('echo "$KEY" >>tracked', "true", "tracked"),
        ('echo "$KEY" >ignored', "--include ignored true", "ignored"),
        ('mkdir out; echo "$KEY" >out/a', "--output out true", "out/a"),
        ('mkdir data; echo "$KEY" >data/a', "--state data true", "data/a"),
        ('rm -rf .git; echo "$KEY" >notes', "true", "notes"),
        (f'echo "$TOKEN" >>tracked; {COMMIT}; echo "$KEY" >>tracked', "--secret TOKEN true", "tracked"),
    ],
)
def test_an_input_with_a_secret_is_refused(project, script: str, command_line: str, subject: str) -> None:
    shell(project, script)
    with pytest.raises(UserError) as raised:
        submit(command_line)
    assert raised.value.message.startswith(f"{subject} contains the secret KEY")
    assert VALUE not in raised.value.describe()


@pytest.mark.parametrize(
    ("script", "command_line"),
    [
        ("", "sh -c 'echo $KEY'"),
        ("", "--secret SHORT=1234567 echo 1234567"),
        ('echo "$KEY" >ignored', "true"),
        ('echo "$KEY" >notes', "--exclude notes true"),
        (f'echo "$KEY" >>tracked; {COMMIT}; echo more >>tracked', "true"),
        (f'{{ echo "$KEY"; head -c {CHECKED_FILE_BYTES_MAX} /dev/zero; }} >large', "true"),
        ('mkdir out; echo "$KEY" >out/a', "--reveal-secret KEY --output out true"),
    ],
)
def test_other_commands_are_submitted(project, monkeypatch, script: str, command_line: str) -> None:
    monkeypatch.setattr("support.exec_submission.BLOB_BYTES_MAX", 2 * CHECKED_FILE_BYTES_MAX)
    shell(project, script)
    assert submit(command_line).jobs


def test_only_the_credentials_in_a_file_of_secrets_are_checked(project) -> None:
    (project / ".env").write_text("HOST=localhost\napi_token=first-value\nDB=postgres://ann:pw@localhost/shop\n")
    job = submit("--secret-file .env --reveal-secret KEY curl localhost").jobs["command"]
    assert json.loads(job["env"][CHECKED_VARIABLE])["names"] == ["api_token", "DB"]
    with pytest.raises(UserError, match="the command contains the secret DB"):
        submit("--secret-file .env psql postgres://ann:pw@localhost/shop")


def test_variables_and_secrets_can_come_from_pipes() -> None:
    with ExitStack() as stack:
        paths = []
        for line in (b"COLOR=red", b"API_KEY=piped-value"):
            read_end, write_end = os.pipe()
            stack.callback(os.close, read_end)
            with open(write_end, "wb") as pipe:
                pipe.write(line)
            paths.append(f"/dev/fd/{read_end}")
        env = submit(f"--env-file {paths[0]} --secret-file {paths[1]} true").jobs["command"]["steps"][-1]["env"]
    assert "API_KEY" in env
    assert json.loads(env["COTERIE_EXEC"])["env"] == {"COLOR": "red"}


def test_only_a_secret_of_the_command_can_be_revealed() -> None:
    with pytest.raises(UserError, match="no such secret"):
        submit("--reveal-secret KYE true")
