"""The record of `--done`, and what a try can ask for."""

import hashlib
import io
from email.utils import formatdate
from pathlib import Path
from zipfile import ZipFile

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie.features.exec.job.executor.requests import Requests, Retry
from coterie.features.exec.local.done_file import DoneFile
from coterie.features.items.done_record import HEADER, DoneRecord, compute_file_key, compute_key
from coterie.features.items.recipe import RECIPE_MEMBER, Recipe
from coterie.features.items.review import Review
from coterie.lists.host_names import find_host
from coterie.lists.opened import UNOBSERVED
from coterie.lists.order import ResultOrder
from coterie.lists.plan import ITEMS_MEMBER, Item, Plan
from coterie.lists.records import Record, Row
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import BadMessage, UserError
from support.exec_submission import FakeClient, Submitted


def build_row(item: str, *added: str, **fields) -> Row:
    row = Row(0, item, 0, "", 0, 0, added=added, has_added=bool(added), key=compute_key(item).hex())
    return row._replace(**fields)


def read(content: bytes) -> DoneRecord:
    return DoneRecord.read(io.BytesIO(content), "record")


def plan_rest(record: DoneRecord, plan: Plan, keys) -> tuple[Plan, list[Item]]:
    rest = Review(record, keys, plan, None).plan_rest()
    return rest.plan, rest.pending


def skips(record: DoneRecord, key: bytes) -> bool:
    return not plan_rest(record, Plan(1), [key])[0].total


def write_crawl() -> bytes:
    record = DoneRecord()
    rows = (
        build_row("seed", "a", "b", "dead", "flaky"),
        build_row("a", "c", is_added=True),
        build_row("dead", error="404", is_final=True),
        build_row("flaky", error="500"),
    )
    return HEADER + b"".join(record.add_result(row, "run") for row in rows)


def test_a_record_that_is_cut_off_anywhere_loses_no_item_and_can_be_continued() -> None:
    content = write_crawl()
    for size in range(len(content) + 1):
        file = io.BytesIO(content[:size])
        record = DoneRecord.read(file, "record")
        known = {*(result.key for result in record.results.values()), *record.pending}
        for parent, children in (("seed", ("a", "b", "dead", "flaky")), ("a", ("c",))):
            assert not record.find(compute_key(parent)) or known >= set(map(compute_key, children))
        file.write(record.add_result(build_row("later"), "run"))
        assert read(file.getvalue()) == record


@pytest.mark.parametrize("save", [bytes, lambda text: b"\xef\xbb\xbf" + text.replace(b"\n", b"\r\n") + b"\r\n"])
def test_a_repeated_crawl_runs_its_seeds_and_what_is_unfinished(save) -> None:
    record = read(save(write_crawl()))
    assert list(record.pending.values()) == ["b", "flaky", "c"]
    assert [skips(record, compute_key(item)) for item in ("seed", "dead", "flaky")] == [False, True, False]
    assert record.has_result(build_row("seed"), "run")
    assert not record.has_result(build_row("seed"), "next run")
    record.add_result(build_row("seed"), "a run in which the page had no links")
    assert not skips(record, compute_key("seed"))


def test_only_the_last_version_of_a_file_is_done() -> None:
    record = DoneRecord()
    first, second, other = (compute_file_key(parts[0], *parts) for parts in (("f", "1"), ("f", "2"), ("g", "1")))
    rows = (build_row(item, key=key.hex()) for item, key in (("f", first), ("g", other), ("f", second)))
    record = read(HEADER + b"".join(record.add_result(row, "run") for row in rows))
    assert [skips(record, key) for key in (first, second, other)] == [False, True, True]


def test_dead_links_do_not_fail_a_quiet_night_but_a_block_does() -> None:
    record = DoneRecord()
    seeds = [compute_key("seed")]
    whole = Plan(1, can_add=True, items_max=100, failures_percent=20)
    record.add_result(build_row("seed", "dead", *map(str, range(8))), "run")
    record.add_result(build_row("dead", error="500"), "run")
    assert plan_rest(record, whole, seeds)[0].count_allowed_failures(10) == 2
    for number in range(8):
        record.add_result(build_row(str(number), is_added=True), "run")
    plan, _ = plan_rest(record, whole, seeds)
    assert plan.total == 2
    assert plan.count_allowed_failures(plan.total) == 1


def test_a_list_that_has_always_failed_stays_failed() -> None:
    record = DoneRecord()
    record.add_result(build_row("a", error="403"), "run")
    plan, _ = plan_rest(record, Plan(1, failures_percent=50), [compute_key("a")])
    assert plan.count_allowed_failures(1) == 0


def test_an_added_item_never_gets_the_number_of_a_finished_one() -> None:
    record = DoneRecord()
    record.add_result(build_row("seed", "a", "b", "c"), "run")
    record.add_result(build_row("c", position=3, is_added=True), "run")
    plan, pending = plan_rest(record, Plan(1, can_add=True, items_max=9), [compute_key("seed")])
    assert [(item.text, position + item.shift + 1) for position, item in enumerate(pending, 1)] == [("a", 5), ("b", 6)]
    assert plan.added_shift == 3


def test_a_record_that_an_editor_has_replaced_gets_the_later_lines(tmp_path) -> None:
    with DoneFile.open(tmp_path / "r") as done:
        (tmp_path / "saved").write_bytes(HEADER)
        (tmp_path / "saved").replace(tmp_path / "r")
        done.note_attended("run")
    assert read((tmp_path / "r").read_bytes()).attended_run == "run"


@given(st.binary(max_size=40) | st.sampled_from([b'{"done": 1}', b'{"added": "-x"}', b'{"output": 1}', b"[1]", b"1"]))
def test_a_damaged_line_is_named_or_harmless(line: bytes) -> None:
    try:
        record = read(write_crawl() + line + b"\n")
    except UserError as error:
        assert "of record is damaged" in error.message  # noqa: PT017 - only some lines are refused
    else:
        assert record == read(write_crawl())


def test_another_file_is_not_taken_for_a_record_and_two_commands_cannot_share_one(tmp_path) -> None:
    (tmp_path / "urls").write_text("https://example.org/")
    with pytest.raises(UserError, match="is not a record"), DoneFile.open(tmp_path / "urls"):
        pass
    assert (tmp_path / "urls").read_text() == "https://example.org/"
    with (
        DoneFile.open(tmp_path / "r"),
        pytest.raises(UserError, match="another command"),
        DoneFile.open(tmp_path / "r"),
    ):
        pass


def test_repeated_items_count_separately_and_keep_their_numbers(tmp_path, monkeypatch) -> None:
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    Path("list").write_text("a\nb\na\nc\n")
    Path("record").write_bytes(HEADER + DoneRecord().add_result(build_row("a"), "run"))
    Path("other.done").write_bytes(HEADER)
    submitted = Submitted(["--each", "list", "--done", "record", "echo"])
    items = list(map(Item.decode, submitted.read("command.items", ITEMS_MEMBER).splitlines()))
    assert [(item.text, position + item.shift + 1) for position, item in enumerate(items)] == [
        ("b", 2),
        ("a", 3),
        ("c", 4),
    ]
    assert b"coterie.done" not in (tmp_path / "source.tar").read_bytes()


def test_added_items_follow_the_listed_ones_in_the_order_of_their_arrival() -> None:
    order = ResultOrder(2, io.BytesIO(), is_ordered=True)
    order.grow(5)
    records = (Record(build_row("item", position=position)) for position in (0, 3, 2, 1, 4))
    assert [passed.row.position for record in records for passed in order.add(record)] == [0, 1, 3, 2, 4]


@pytest.mark.parametrize(
    ("item", "host"),
    [
        ("https://user:word@Example.ORG.:8443/a?b=http://other", "example.org"),
        ('{"name": "a b", "url": "http://first?x", "next": "http://second/"}', "first"),
        ("http://[::1]:80/", "[::1]"),
        ("example.org/page", "example.org"),
        ('{"name": "a.b"}', ""),
    ],
)
def test_the_host_is_that_of_the_first_url(item: str, host: str) -> None:
    assert find_host(item) == host


def test_added_lines_are_read_as_a_list_is(tmp_path) -> None:
    requests = Requests(tmp_path, can_add=True)
    (tmp_path / "add").write_bytes(b"\xef\xbb\xbfa\r\n\n b\na\nlast")
    assert requests.take_added() == ("a", " b", "last")
    assert requests.take_added() == ()


@pytest.mark.parametrize(
    ("content", "can_add", "cause"),
    [
        (b"a\n-o/x\n", True, "starts with"),
        (b"\xff", True, "UTF-8"),
        (b"a\0", True, "not text"),
        (b"a", False, "single"),
    ],
)
def test_a_line_that_cannot_be_added_fails_its_item(tmp_path, content: bytes, can_add: bool, cause: str) -> None:
    (tmp_path / "add").write_bytes(content)
    with pytest.raises(UserError, match=cause):
        Requests(tmp_path, can_add=can_add).take_added()
    assert not (tmp_path / "add").exists()


def test_a_retry_takes_seconds_a_date_or_never(tmp_path) -> None:
    def take(text: str) -> Retry:
        (tmp_path / "retry").write_text(text)
        return Requests(tmp_path, can_add=True).take_retry()

    assert [take("2.5\n"), take("Never\r\n"), take("\n")] == [Retry(2.5), Retry(is_final=True), Retry()]
    assert 500 < take(formatdate(unix_ms() / 1000 + 600, usegmt=True)).pause_s <= 600
    with pytest.raises(UserError, match="'soon'"):
        take("soon")


def review_tree(record: DoneRecord, files: dict[str, str], **fields) -> Review:
    return Review(record, [compute_key("a")], Plan(1), Recipe({}, files, **fields))


@pytest.mark.parametrize(
    ("changes", "fields", "reason"),
    [
        ({}, {}, None),
        ({"README": "2"}, {}, "README has changed"),
        ({"new": "1"}, {}, "new is new"),
        ({"result": "2", "later": "1"}, {"delivered": {"result", "later"}}, None),
        ({"monday.log": "1"}, {}, None),
    ],
)
def test_the_whole_tree_counts_if_the_opened_files_are_unknown(changes, fields, reason) -> None:
    files = {"README": "1", "result": "1"}
    recipe = Recipe({}, files, delivered={"result"}, own={"monday.log"})
    record = DoneRecord()
    content = HEADER + record.add_dependencies(recipe, None) + record.add_result(build_row("a"), "run", (), recipe)
    review = review_tree(read(content), files | changes, **{"delivered": {"result"}, **fields})
    assert review.stale.get(compute_key("a")) == reason
    kept = read(content + review.keep())
    assert not review_tree(kept, files | changes, **{"delivered": {"result"}, **fields}).stale
    assert review_tree(kept, files | changes | {"README": "3"}).stale


@given(st.binary(max_size=30) | st.sampled_from([b"[]", b"{}", b'{"settings": {"a": 1}}']))
def test_a_damaged_recipe_is_refused(content: bytes) -> None:
    with ZipFile(io.BytesIO(), "w") as archive:
        archive.writestr(RECIPE_MEMBER, content)
        with pytest.raises(BadMessage):
            Recipe.read_untrusted(archive)


def test_an_edit_during_the_upload_does_not_pass_for_what_was_sent(tmp_path, monkeypatch) -> None:
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    Path("list").write_text("a\n")
    Path("rules").write_text("sent")
    put_blob = FakeClient.put_blob

    def edit_and_put(*arguments):
        Path("rules").write_text("edited")
        return put_blob(*arguments)

    monkeypatch.setattr(FakeClient, "put_blob", edit_and_put)
    recipe = Submitted(["--each", "list", "--done", "record", "echo"]).read_json("command.items", RECIPE_MEMBER)
    assert recipe["files"] == {"rules": hashlib.sha256(b"sent").hexdigest()}


def test_added_items_continue_although_the_list_is_empty(tmp_path, monkeypatch) -> None:
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    Path("list").touch()
    Path("record").write_bytes(HEADER + DoneRecord().add_result(build_row("seed", "page"), "run"))
    submitted = Submitted(["--each", "list", "--done", "record", "echo"])
    assert Item.decode(submitted.read("command.items", ITEMS_MEMBER)).text == "page"


@pytest.mark.parametrize(("opened", "is_stale"), [({UNOBSERVED}, False), ({UNOBSERVED, "b"}, True), (None, True)])
def test_an_input_counts_with_the_whole_tree_unless_it_is_known_to_be_unused(opened, is_stale) -> None:
    recipe = Recipe({}, {}, inputs={"b": "1"})
    record = DoneRecord()
    record.add_dependencies(recipe, opened)
    record.add_result(build_row("a"), "run", (), recipe)
    assert bool(review_tree(record, {}, inputs={"b": "2"}).stale) == is_stale
