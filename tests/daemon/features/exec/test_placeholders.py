"""How an item becomes arguments, and which commands are refused for that."""

import shlex

import pytest

from coterie.features.exec.placeholders import ItemKind, Template
from coterie.features.exec.send.template_checks import check_template
from coterie_protocols.errors import UserError

ROW = '{"name": "a/b.png", "price ($)": 1.10, "tags": [1, "é"], "none": null, "No.": "{name}"}'
COLUMNS = ["name", "price ($)", "tags", "none", "No."]


def fill(command: str, item: str, kind: ItemKind = ItemKind.LINE) -> list[str]:
    return Template(shlex.split(command), kind).fill(item, 6).arguments[1:]


@pytest.mark.parametrize(
    ("command", "item", "arguments"),
    [
        ("x {} {.} o/{/} {/.}", "a.b/{}.tar.gz", ["a.b/{}.tar.gz", "a.b/{}.tar", "o/{}.tar.gz", "{}.tar"]),
        ("x {.}", "a.b/c", ["a.b/c"]),
        ("x", "\\1", ["\\1"]),
        ("x {//} {#}", "a/b/c", ["a/b", "7"]),
        ("x {//}", "c", ["."]),
        ("x ${} {{}}", "c", ["$c", "{c}"]),
        ("x ${#} {1} {name}", "c", ["${#}", "{1}", "{name}", "c"]),
        ("sh -c 'echo {#} {//}' sh {#}", "c", ["-c", "echo {#} {//}", "sh", "7"]),
    ],
)
def test_a_line_fills_its_placeholders_once(command: str, item: str, arguments: list[str]) -> None:
    assert fill(command, item) == arguments


def test_a_command_of_release_0_6_keeps_its_meaning() -> None:
    assert fill("x {#} {//}", "a/b", ItemKind.BASIC_LINE) == ["{#}", "{//}", "a/b"]


@pytest.mark.parametrize(
    ("command", "arguments"),
    [
        ("x {name} --o={name/.} {1//} {#}", ["a/b.png", "--o=b", "a", "7"]),
        ("x '{price ($)}' {tags} {none} {No.}", ["1.10", '[1, "é"]', "", "{name}"]),
        ("x {}", [ROW]),
        ("x {1} ${name} {{name}} {{print}} {{}}", ["a/b.png", "${name}", "{name}", "{print}", "{}"]),
        ("""x {1} '{"a":{"b":1}}' '{{.Id}}' '{print $1}'""", ["a/b.png", '{"a":{"b":1}}', "{{.Id}}", "{print $1}"]),
        ("x", ["a/b.png", "1.10", '[1, "é"]', "", "{name}"]),
    ],
)
def test_a_row_fills_its_columns(command: str, arguments: list[str]) -> None:
    check_template(Template(shlex.split(command), ItemKind.ROW), COLUMNS)
    assert fill(command, ROW, ItemKind.ROW) == arguments


def test_a_chunk_is_no_argument() -> None:
    assert fill("x {} {#}", "lines 1-2", ItemKind.CHUNK) == ["{}", "7"]
    assert fill("x", "lines 1-2", ItemKind.CHUNK) == []


@pytest.mark.parametrize(
    "command",
    ["sh -c 'echo {}'", "env A=b /bin/bash -euo pipefail -c 'cat {/}'", "sh -c", "sh -ec 'echo $1' {}", "'wc {}'"],
)
def test_an_item_never_becomes_a_script(command: str) -> None:
    with pytest.raises(UserError):
        check_template(Template(shlex.split(command), ItemKind.LINE))


@pytest.mark.parametrize(
    ("command", "cause"),
    [("sh -c 'echo {name}'", "script"), ("{name}", "program"), ("x {nmae}", "not a column"), ("x {6}", "not a column")],
)
def test_a_column_is_data_and_must_exist(command: str, cause: str) -> None:
    with pytest.raises(UserError, match=cause):
        check_template(Template(shlex.split(command), ItemKind.ROW), COLUMNS)


@pytest.mark.parametrize("placeholder", ["{1}", "{2/.}", "{%}", "{= s/a/b/ =}", "{..}"])
def test_the_other_placeholders_of_gnu_parallel_are_refused(placeholder: str) -> None:
    check_template(Template(["x", f"${placeholder}"], ItemKind.LINE))
    with pytest.raises(UserError, match="as text"):
        check_template(Template(["x", f"out/{placeholder}"], ItemKind.LINE))


@pytest.mark.parametrize("command", ["grep -E '[0-9]{4}-a{2}'", "python3 -c '\"{1}\".format(0, 1)'", "grep -e x{}"])
def test_braces_of_other_languages_stay_text(command: str) -> None:
    template = Template(shlex.split(command), ItemKind.LINE)
    check_template(template)
    assert template.fill("", 0).arguments[2] == template.arguments[2].replace("{}", "")


@pytest.mark.parametrize("command", ["python3 -c 'print({})'", "uv run python -u -c 'f({})'", "node -e 'f({})'"])
def test_an_item_is_never_code_for_an_interpreter(command: str) -> None:
    with pytest.raises(UserError, match="part of its code"):
        check_template(Template(shlex.split(command), ItemKind.LINE))
