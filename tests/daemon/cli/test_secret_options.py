"""Tests for reading the secrets and variables of a run from options and files."""

from pathlib import Path

import pytest

from coterie.cli.workflow.secret_options import read_dotenv, read_value_options
from coterie_protocols.errors import UserError


def test_options_override_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FROM_HERE", "outside")
    first, second = tmp_path / "1", tmp_path / "2"
    first.write_text("a=1\nb=1\nc=1")
    second.write_text("b=2\nc=2")
    values = read_value_options(["c=3", "FROM_HERE"], [first, second], ["x=y=z"], [])
    assert values.secrets == {"A": "1", "B": "2", "C": "3", "FROM_HERE": "outside"}
    assert values.variables == {"X": "y=z"}
    assert "outside" not in repr(values)


@pytest.mark.parametrize(
    ("secret", "message"),
    [
        ("GITHUB_X=hunter2", "GITHUB_"),
        ("1A=hunter2", "is not a valid secret or variable name"),
        ("A-B=hunter2", "is not a valid secret or variable name"),
        ("A=" + "hunter2" * 10_000, "the limit is 49152"),
        ("NOT_SET_ANYWHERE", "no terminal to prompt in"),
    ],
)
def test_rejects_an_invalid_secret(secret: str, message: str) -> None:
    with pytest.raises(UserError) as raised:
        read_value_options([secret], [], [], [])
    assert message in raised.value.message
    assert "hunter2" not in raised.value.message


def test_github_token_may_be_set_by_the_user() -> None:
    assert read_value_options(["github_token=x"], [], [], []).secrets == {"GITHUB_TOKEN": "x"}


TEXT = r"""
# a comment
PLAIN=top-secret
ESCAPED="foo\nbar\nbaz"
JSON={"foo": "bar"}
export QUOTED='x y'   # a trailing comment
HASH=a#b
SEVERAL="line 1
line 2 \"q\""
PEM='-----BEGIN-----
a\nb
'
EMPTY=
EQUALS=a=b==
"""


def test_reads_common_dotenv_syntax(tmp_path: Path) -> None:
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


def test_values_may_refer_to_earlier_values(tmp_path: Path) -> None:
    path = tmp_path / ".env"
    path.write_text("HOST=db\nPORT: 5432\nURL=\"pg://$HOST:${PORT}/$MISSING\"\nKEPT='$HOST'\nPRICE=5\\$ $x $$\n")
    assert read_dotenv(path, expand=True) == {
        "HOST": "db",
        "PORT": "5432",
        "URL": "pg://db:5432/",
        "KEPT": "$HOST",
        "PRICE": "5$ $x $$",
    }
    assert read_dotenv(path)["URL"] == "pg://$HOST:${PORT}/$MISSING"


def test_yaml(tmp_path: Path) -> None:
    path = tmp_path / "secrets.yml"
    path.write_text("A: on\nB: |\n  1\n  2\nC: 012\n")
    assert read_dotenv(path) == {"A": "on", "B": "1\n2\n", "C": "012"}


@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        (".env", "A=1\n\nhunter2\n", ":3: expected NAME=value"),
        (".env", "A=1\nB='hunter2\n", ":2: expected NAME=value"),
        ("x.yaml", "A: 1\nB: [hunter2\n", "invalid YAML"),
        ("x.yaml", "A: [hunter2]\n", "expected a YAML map"),
        ("x.yaml", "- hunter2\n", "expected a YAML map"),
        (".env", b"A=hunter2\xff", "is not valid UTF-8"),
    ],
)
def test_errors_give_the_location_but_not_the_value(tmp_path: Path, name: str, text: str | bytes, message: str) -> None:
    path = tmp_path / name
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    with pytest.raises(UserError) as raised:
        read_dotenv(path)
    assert message in raised.value.message
    assert "hunter2" not in raised.value.message + raised.value.hint


def test_no_such_file(tmp_path: Path) -> None:
    with pytest.raises(UserError, match=r"cannot read .*: No such file"):
        read_dotenv(tmp_path / "none")
