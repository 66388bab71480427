"""Values for one run come from options and files, and secrets of the workflow that are not set are named."""

from pathlib import Path

import pytest

from coterie.cli.workflow.secret_options import read_dotenv, read_value_options
from coterie_protocols.errors import UserError


def test_single_values_come_before_those_of_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FROM_HERE", "outside")
    first, second = tmp_path / "1", tmp_path / "2"
    first.write_text("a=1\nb=1\nc=1")
    second.write_text("b=2\nc=2")
    given = read_value_options(["c=3", "FROM_HERE"], [first, second], ["x=y=z"], [])
    assert given.secrets == {"A": "1", "B": "2", "C": "3", "FROM_HERE": "outside"}
    assert given.variables == {"X": "y=z"}
    assert "outside" not in repr(given)


@pytest.mark.parametrize(
    ("secret", "told"),
    [
        ("GITHUB_X=hunter2", "GITHUB_"),
        ("1A=hunter2", "is no name"),
        ("A-B=hunter2", "is no name"),
        ("A=" + "hunter2" * 10_000, "the limit is 49152"),
        ("NOT_SET_ANYWHERE", "no terminal to ask at"),
    ],
)
def test_what_cannot_be_a_secret(secret: str, told: str) -> None:
    with pytest.raises(UserError) as raised:
        read_value_options([secret], [], [], [])
    assert told in raised.value.message
    assert "hunter2" not in raised.value.message


def test_the_token_for_github_is_the_users_to_give() -> None:
    assert read_value_options(["github_token=x"], [], [], []).secrets == {"GITHUB_TOKEN": "x"}


TEXT = r"""
# a comment
PLAIN=top-secret
ESCAPED="foo\nbar\nbaz"
JSON={"foo": "bar"}
export QUOTED='x y'   # told to nobody
HASH=a#b
SEVERAL="line 1
line 2 \"q\""
PEM='-----BEGIN-----
a\nb
'
EMPTY=
EQUALS=a=b==
"""


def test_what_people_write(tmp_path: Path) -> None:
    path = tmp_path / ".secrets"
    path.write_text("\ufeff" + TEXT, encoding="utf-8")
    assert read_dotenv(path) == {
        "PLAIN": "top-secret",
        "ESCAPED": "foo\nbar\nbaz",
        "JSON": '{"foo": "bar"}',
        "QUOTED": "x y",
        "HASH": "a#b",
        "SEVERAL": 'line 1\nline 2 "q"',
        "PEM": "-----BEGIN-----\na\\nb\n",
        "EMPTY": "",
        "EQUALS": "a=b==",
    }


def test_values_may_refer_to_those_above_them(tmp_path: Path) -> None:
    path = tmp_path / ".env"
    path.write_text("HOST=db\nPORT: 5432\nURL=\"pg://$HOST:${PORT}/$NOBODY\"\nKEPT='$HOST'\nPRICE=5\\$ $x $$\n")
    assert read_dotenv(path, expand=True) == {
        "HOST": "db",
        "PORT": "5432",
        "URL": "pg://db:5432/",
        "KEPT": "$HOST",
        "PRICE": "5$ $x $$",
    }
    assert read_dotenv(path)["URL"] == "pg://$HOST:${PORT}/$NOBODY"


def test_yaml(tmp_path: Path) -> None:
    path = tmp_path / "secrets.yml"
    path.write_text("A: on\nB: |\n  1\n  2\nC: 012\n")
    assert read_dotenv(path) == {"A": "on", "B": "1\n2\n", "C": "012"}


@pytest.mark.parametrize(
    ("name", "text", "told"),
    [
        (".env", "A=1\n\nhunter2\n", ":3: is not of the form"),
        (".env", "A=1\nB='hunter2\n", ":2: is not of the form"),
        ("x.yaml", "A: 1\nB: [hunter2\n", "is not YAML"),
        ("x.yaml", "A: [hunter2]\n", "is not a YAML map"),
        ("x.yaml", "- hunter2\n", "is not a YAML map"),
        (".env", b"A=hunter2\xff", "is not text"),
    ],
)
def test_errors_say_where_and_not_what(tmp_path: Path, name: str, text: str | bytes, told: str) -> None:
    path = tmp_path / name
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    with pytest.raises(UserError) as raised:
        read_dotenv(path)
    assert told in raised.value.message
    assert "hunter2" not in raised.value.message + raised.value.hint


def test_no_such_file(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="cannot be read: No such file"):
        read_dotenv(tmp_path / "none")
