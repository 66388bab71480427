"""Rows, combinations and chunks, from files as people save them."""

import csv
import io
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie.features.exec.options import ChunkSize
from coterie.features.exec.placeholders import ItemKind, Template
from coterie.features.exec.receive.lists.report import encode_list
from coterie.features.exec.send.items import combine_items, read_items
from coterie.features.exec.send.lists.chunks import Chunks
from coterie.features.exec.send.lists.rows import read_rows
from coterie_protocols.errors import UserError

ROWS = [["Ann, B.", "1"], ['two\n"lines"', "2"]]


@pytest.fixture(autouse=True)
def _directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def read(content: str | bytes, name: str = "jobs.csv", arguments=("{name}", "{2}")) -> list[list[str]]:
    Path(name).write_bytes(content.encode() if isinstance(content, str) else content)
    template = Template(["x", *arguments], ItemKind.ROW)
    return [template.fill(item, 0).arguments[1:] for item in read_rows(Path(name), template)]


@pytest.mark.parametrize(
    "content",
    [
        'name,rate\n"Ann, B.",1\n"two\n""lines""",2',
        '\ufeff"name","rate"\r\n"Ann, B.","1"\r\n"two\n""lines""","2"\r\n',
        'name;rate\rAnn, B.;1\r"two\n""lines""";2\r',
        'sep=|\nname|rate\nAnn, B.|1\n"two\n""lines"""|2\n',
        'name\trate\r\nAnn, B.\t1\r\n"two\n""lines"""\t2\r\n'.encode("utf-16"),
        '\n,,,\nname ,,rate,\n"Ann, B.",,1,\n,,,\n\n"two\n""lines""",,2,\n',
        'NAME, RATE\n"Ann, B.", 1\n"two\n""lines""", 2\n',
        '{"name": "Ann, B.", "rate": 1}\r\n\n{"name": "two\\n\\"lines\\"", "rate": "2"}',
    ],
)
def test_a_table_gives_the_same_rows_however_it_was_saved(content) -> None:
    assert read(content) == ROWS


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        ("Report,\nname,rate\na,1\n", "line 2 .* column 2"),
        ("Report\nname;rate\na;1\n", "line 1 .* no header"),
        ("name,rate\na,1\nExported today\n", "line 3 .* fewer columns"),
        ("name,rate\nAnn, B.,1\n", "line 2 .* column 3"),
        ("name,rate\na,1\nname,rate\n", "line 3 .* repeats the header"),
        ("name,name\na,1\n", "several columns named 'name'"),
        ('name,rate\n"a,1\nb,2\n', "line 2 .* not valid CSV"),
        ("nom,rate\na,1\n", "{name} is not a column"),
        ("name,rate\ncafé,1\n".encode("cp1252"), "line 2 .* not valid UTF-8"),
        ("name,rate\na,1\n".encode("utf-16-le"), "NUL"),
        (b"PK\3\4\xff", "spreadsheet"),
        ('{"name": 1, "rate": 2}\n{"rate": 2}\n', "line 2 .* no 'name'"),
        ('{"name": 1, "rate": 2}\n{"rate": 2, "name": 1}\n', "line 2 .* another order"),
        ('{"name": 1, "rate": 2}\n[1]\n', "line 2 .* not a JSON object"),
        ('{"name": "\\u0000", "rate": 2}\n', "line 1 .* NUL"),
    ],
)
def test_a_table_with_several_readings_is_refused(content, cause: str) -> None:
    with pytest.raises(UserError, match=cause):
        read(content)


def test_a_header_that_no_name_confirms_and_an_empty_value_are_pointed_out(capsys) -> None:
    assert read("a,1\nb,2\nTotal,\n", arguments=["{2}"]) == [["2"], [""]]
    errors = capsys.readouterr().err
    assert "the header of jobs.csv is not an item: 'a', '1'" in errors
    assert "empty value from these lines of jobs.csv: 3" in errors


def test_combinations_vary_the_last_list_first_and_can_be_read_again_as_rows() -> None:
    failed = encode_list(list(combine_items([["a", 'b"'], ["1", "2"]])))
    assert read(failed, "failed.csv", ["{2}", "{1}"]) == [["1", "a"], ["2", "a"], ["1", 'b"'], ["2", 'b"']]


@pytest.mark.parametrize("content", [b"a\0b\nc\0", encode_list(["a", "b\nc"])])
def test_a_list_can_have_nul_separators(content: bytes) -> None:
    Path("list").write_bytes(content)
    assert list(read_items(Path("list"))) == ["a", "b\nc"]


def test_a_csv_file_that_is_read_as_lines_gets_a_warning(capsys) -> None:
    Path("urls.CSV").write_text("url\n")
    assert list(read_items(Path("urls.CSV"))) == ["url"]
    assert "--each-row" in capsys.readouterr().err


def divide(path: Path, content: bytes, size: ChunkSize) -> list[bytes]:
    path.write_bytes(content)
    chunks = Chunks(path, size, path.parent)
    with path.open("rb") as file:
        parts = [b"".join(chunks.iter_content(file, position)) for position in range(len(chunks))]
    assert list(map(len, parts)) == list(map(chunks.measure, range(len(chunks))))
    return parts


SIZES = st.builds(ChunkSize, st.integers(1, 6), st.booleans())


@given(st.text("a\n\r\0").map(str.encode), SIZES)
def test_chunks_are_whole_lines_and_add_up_to_their_file(tmp_path_factory, content: bytes, size: ChunkSize) -> None:
    parts = divide(tmp_path_factory.getbasetemp() / "lines", content, size)
    assert b"".join(parts) == content
    assert all(parts)
    for part in parts[:-1]:
        assert part.endswith(b"\n")
        assert part.count(b"\n") == size.number if size.is_lines else b"\n" not in part[size.number - 1 : -1]


@given(st.lists(st.lists(st.text('é,;"\n'), min_size=2, max_size=2)), SIZES, st.sampled_from(",;"))
def test_chunks_of_a_table_are_whole_records_below_its_header(tmp_path_factory, rows, size, delimiter) -> None:
    text = io.StringIO()
    csv.writer(text, delimiter=delimiter).writerows([["a", "b"], *rows])
    parts = divide(tmp_path_factory.getbasetemp() / "table.csv", text.getvalue().encode("utf-8-sig"), size)
    tables = [
        list(csv.reader(io.StringIO(part.decode("utf-8-sig"), newline=""), delimiter=delimiter)) for part in parts
    ]
    assert all(table[0] == ["a", "b"] for table in tables)
    assert [row for table in tables for row in table[1:]] == rows


@pytest.mark.parametrize(
    ("content", "cause"), [(b'a,b\n1,"2\n3,4\n', "line 2"), ("a\n".encode("utf-16"), "UTF-16"), (b"a\rb\r", "CR only")]
)
def test_a_file_that_cannot_be_divided_is_refused(tmp_path, content: bytes, cause: str) -> None:
    with pytest.raises(UserError, match=cause):
        divide(tmp_path / "table.csv", content, ChunkSize(1, is_lines=True))


@pytest.mark.parametrize(("text", "size"), [("10", (10, True)), ("10B", (10, False)), ("1.5 MB", (1_500_000, False))])
def test_a_chunk_size_without_a_unit_counts_lines(text: str, size: tuple[int, bool]) -> None:
    assert ChunkSize.parse(text) == ChunkSize(*size)
