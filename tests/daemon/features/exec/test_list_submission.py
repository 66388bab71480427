"""What `coterie exec` submits for a list, depending on its options and on the releases of the machines."""

import os
from dataclasses import asdict
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest
from zstandard import ZstdDecompressor

from coterie.features.exec.send import input_blobs
from coterie.features.exec.send.lists import inputs
from coterie.features.exec.send.lists.inputs import InputPacker
from coterie.lists.plan import ITEMS_MEMBER, PLAN_MEMBER, Item, Plan, name_list
from coterie_protocols.clock.submission import INPUT_ARTIFACTS_MAX
from coterie_protocols.errors import UserError
from coterie_protocols.formats.unixfs import compute_file_cid
from coterie_protocols.names import FORMATS_LABEL
from support.exec_submission import BLOB_BYTES_MAX, FakeClient, Submitted

TOTAL = 50
EACH = ["--each", "list", "true"]


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    (tmp_path / "project").mkdir()
    (tmp_path / "project" / "list").write_text("item\n" * TOTAL)
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


@pytest.mark.parametrize(
    ("options", "fields"),
    [
        ("", {}),
        ("--rate 7/s", {"rate": 7}),
        ("--rate 30/m", {"rate": 0.5}),
        ("--retries 2", {"retries": 2}),
        ("--jobs 3", {"jobs": 3}),
        ("--max-failures 0", {"failures_max": 0}),
        ("--max-failures 4", {"failures_max": 4}),
        ("--max-failures 10%", {"failures_percent": 10}),
        ("--max-failures 3.9%", {"failures_percent": 3.9}),
        ("--host-rate 30/m --max-items 7", {"host_rate": 0.5, "items_max": 7}),
        ("--batch-size 8", {"batch_size": 8}),
        ("--batch-size 8 --output out", {"batch_size": 8, "is_grouped": True}),
        ("--batch-size 1 --output out", {"batch_size": 1}),
        ("--batch-size 99 --output out", {"batch_size": TOTAL, "is_grouped": True}),
    ],
)
def test_options_reach_the_plan(options: str, fields: dict) -> None:
    plan = Submitted([*options.split(), *EACH]).read_json(name_list("command"), PLAN_MEMBER)
    growth = {} if "is_grouped" in fields else {"can_add": True, "items_max": TOTAL + 100_000}
    expected = Plan(TOTAL, **growth | fields, has_outputs="--output" in options, may_add_private=False)
    assert plan == {**asdict(expected), "pack_starts": []}


@pytest.mark.parametrize(("percent", "total", "allowed"), [(10, 50, 5), (3.9, 50, 1), (0.57, 10_000, 57)])
def test_a_percentage_of_failures_is_rounded_down(percent: float, total: int, allowed: int) -> None:
    assert Plan(total, failures_percent=percent).count_allowed_failures(total) == allowed


def list_items(submitted: Submitted) -> list[Item]:
    return list(map(Item.decode, submitted.read(name_list("command"), ITEMS_MEMBER).splitlines()))


def test_small_inputs_travel_compressed_in_packs_that_fit_a_blob() -> None:
    contents = {"a.in": b"", "b.in": b"text\n" * 10_000} | {f"c{n}.in": Random(n).randbytes(40_000) for n in range(3)}
    for name, content in contents.items():
        Path(name).write_bytes(content)
    submitted = Submitted(["--each-file", "*.in", "cat"])
    packs = [submitted.blobs[cid] for cid in submitted.index.packs]
    received = {}
    for item in list_items(submitted):
        [(pack, offset, size)] = item.file.pieces
        received[item.text] = ZstdDecompressor().decompress(packs[pack][offset : offset + size])
    assert received == contents
    assert len(packs) == 2


def test_a_large_input_is_stored_as_it_is_in_parts_from_its_start() -> None:
    content = Random(1).randbytes(2 * BLOB_BYTES_MAX + 7)
    Path("a.in").write_bytes(content)
    submitted = Submitted(["--each-file", "*.in", "cat"])
    [item] = list_items(submitted)
    expected = [content[start : start + BLOB_BYTES_MAX] for start in range(0, len(content), BLOB_BYTES_MAX)]
    assert item.file.parts == tuple((compute_file_cid(part), len(part)) for part in expected)
    assert [submitted.blobs[cid] for cid in submitted.index.parts] == expected


def test_each_large_chunk_has_the_header() -> None:
    row = b"1," + b"x" * 997 + b"\n"
    Path("table.csv").write_bytes(b"a,b\n" + row * 151)
    submitted = Submitted(["--each-chunk", "table.csv", "--chunk-size", "150", "cat"])
    large, small = list_items(submitted)
    assert b"".join(submitted.blobs[part.blob] for part in large.file.parts) == b"a,b\n" + row * 150
    assert not small.file.parts


def write_large_input(name: str = "a.in", seed: int = 1) -> bytes:
    content = Random(seed).randbytes(BLOB_BYTES_MAX - 1)
    Path(name).write_bytes(content)
    os.utime(name, (1, 1))
    return content


def test_an_unchanged_file_is_neither_read_nor_uploaded_again(monkeypatch) -> None:
    client = FakeClient(remote="ssh://host")
    content = write_large_input()
    first = Submitted(["--each-file", "*.in", "cat"], client=client)
    monkeypatch.setattr(input_blobs, "read_range", Mock(side_effect=AssertionError("the file was read")))
    assert Submitted(["--each-file", "*.in", "cat"], client=client).index == first.index
    assert client.uploaded.count(content) == 1


def test_an_evicted_or_edited_file_is_uploaded_again() -> None:
    client = FakeClient()
    content = write_large_input()
    Submitted(["--each-file", "*.in", "cat"], client=client)
    client.blobs.clear()
    Submitted(["--each-file", "*.in", "cat"], client=client)
    assert client.uploaded.count(content) == 2
    write_large_input("b.in", seed=2)
    os.replace("b.in", "a.in")
    assert Submitted(["--each-file", "*.in", "cat"], client=client).index.parts != [compute_file_cid(content)]


def test_a_remote_client_uploads_no_content_that_the_daemon_has() -> None:
    client = FakeClient(remote="ssh://host")
    content = write_large_input("a.in")
    write_large_input("b.in")
    Submitted(["--each-file", "*.in", "cat"], client=client)
    assert client.uploaded.count(content) == 1


def test_a_list_is_refused_if_an_input_is_evicted_during_the_upload() -> None:
    class EvictingClient(FakeClient):
        def put_blob(self, file: Path, route: str):
            self.blobs.clear()
            return super().put_blob(file, route)

    write_large_input()
    with pytest.raises(UserError, match="has deleted some of the input files"):
        Submitted(["--each-file", "*.in", "cat"], client=EvictingClient())


@pytest.mark.parametrize("options", [["--each-file", "*.in"], ["--each-chunk", "a.in"]], ids=lambda options: options[0])
def test_a_large_input_that_changes_while_it_is_sent_is_refused(options) -> None:
    class EditingClient(FakeClient):
        def put_blob(self, file: Path, route: str):
            if file.stat().st_size == len(content):
                Path("a.in").write_bytes(content[::-1])
            return super().put_blob(file, route)

    content = write_large_input()
    with pytest.raises(UserError, match=r"a\.in changed while it was read"):
        Submitted([*options, "cat"], client=EditingClient())


@pytest.mark.parametrize("options", [["--each-file", "*.in"], ["--each-chunk", "a.in"]], ids=lambda options: options[0])
@pytest.mark.parametrize("change", [b"longer content\n", b"CONTENT\n"], ids=["appended", "rewritten"])
def test_an_input_that_changes_while_it_is_sent_is_refused(monkeypatch, options, change: bytes) -> None:
    path = Path("a.in")
    path.write_bytes(b"content\n")
    os.utime(path, (0, 0))
    compress = InputPacker._compress

    def compress_and_change(packer, content):
        frame = compress(packer, content)
        path.write_bytes(change)
        return frame

    monkeypatch.setattr(InputPacker, "_compress", compress_and_change)
    with pytest.raises(UserError, match=r"a\.in changed while it was read"):
        Submitted([*options, "cat"])


@pytest.mark.parametrize("command_line", [["true"], EACH])
def test_no_job_is_for_machines_of_0_7(command_line) -> None:
    jobs = Submitted(list(command_line), [("0.8", "self"), ("0.7", "alive")]).jobs
    assert all(FORMATS_LABEL in job["runs-on"] for job in jobs.values())


def pack_inputs() -> set[str]:
    return set(Submitted(["--each-file", "in/*", "true"]).index.list_blobs())


def write_inputs(sizes: dict[str, int]) -> None:
    Path("in").mkdir(exist_ok=True)
    for name, size in sizes.items():
        Path("in", name).write_bytes(Random(name).randbytes(size))


def test_a_new_file_changes_one_pack_and_a_renamed_large_one_none(monkeypatch) -> None:
    monkeypatch.setattr(inputs, "PACK_BYTES_USUAL", 8192)
    write_inputs({f"b{number:03}": 1000 for number in range(200)} | {"b100-large": 60_000})
    before = pack_inputs()
    assert 10 < len(before) < 60
    write_inputs({"a": 1000})
    assert len(pack_inputs() - before) == 1
    before = pack_inputs()
    os.rename("in/b100-large", "in/renamed")
    assert pack_inputs() == before


def test_a_list_can_have_more_blobs_than_a_run_has_artifacts(monkeypatch) -> None:
    monkeypatch.setattr(inputs, "PACK_BYTES_USUAL", 1)
    write_inputs({f"{number:03}": 10 for number in range(INPUT_ARTIFACTS_MAX + 1)})
    assert len(pack_inputs()) == INPUT_ARTIFACTS_MAX + 1
