"""What `coterie exec` submits for a list, depending on its options and on the releases of the machines."""

import os
from dataclasses import asdict
from pathlib import Path
from random import Random

import pytest
from zstandard import ZstdDecompressor

from coterie.features.exec.send.lists import inputs
from coterie.features.exec.send.lists.inputs import InputPacker
from coterie.lists.plan import ITEMS_MEMBER, PLAN_MEMBER, Item, Plan, name_list, name_pack
from coterie_protocols.errors import UserError
from coterie_protocols.names import FORMATS_LABEL
from support.exec_submission import BLOB_BYTES_MAX, Submitted

TOTAL = 50
EACH = ["--each", "list", "true"]


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    (tmp_path / "project").mkdir()
    (tmp_path / "project" / "list").write_text("item\n" * TOTAL)
    monkeypatch.chdir(tmp_path / "project")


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


def test_input_files_travel_compressed_in_packs_that_fit_a_blob() -> None:
    contents = {"a.in": b"", "b.in": Random(1).randbytes(250_000), "c.in": b"text\n" * 1_000_000, "d.in": b"short"}
    for name, content in contents.items():
        Path(name).write_bytes(content)
    submitted = Submitted(["--each-file", "*.in", "cat"])
    packs = {name: blob for name, blob in submitted.artifacts.items() if name.startswith("inputs-")}
    received = {}
    for item in map(Item.decode, submitted.read(name_list("command"), ITEMS_MEMBER).splitlines()):
        frame = b"".join(packs[name_pack(pack)][offset : offset + size] for pack, offset, size in item.file.pieces)
        received[item.text] = ZstdDecompressor().decompressobj().decompress(frame)
    assert received == contents
    assert len(packs) == 6, "b fills three, and shares none with its neighbors"
    assert max(map(len, packs.values())) <= BLOB_BYTES_MAX


@pytest.mark.parametrize("options", [["--each-file", "*.in"], ["--each-chunk", "a.in"]], ids=lambda options: options[0])
@pytest.mark.parametrize("change", [b"longer content\n", b"CONTENT\n"], ids=["appended", "rewritten"])
def test_an_input_that_changes_while_it_is_sent_is_refused(monkeypatch, options, change: bytes) -> None:
    path = Path("a.in")
    path.write_bytes(b"content\n")
    os.utime(path, (0, 0))
    compress = InputPacker._compress

    def compress_and_change(packer, content):
        yield from compress(packer, content)
        path.write_bytes(change)

    monkeypatch.setattr(InputPacker, "_compress", compress_and_change)
    with pytest.raises(UserError, match=r"a\.in changed while it was read"):
        Submitted([*options, "cat"])


@pytest.mark.parametrize("command_line", [["true"], EACH])
def test_no_job_is_for_machines_of_0_7(command_line) -> None:
    jobs = Submitted(list(command_line), [("0.8", "self"), ("0.7", "alive")]).jobs
    assert all(FORMATS_LABEL in job["runs-on"] for job in jobs.values())


def pack_inputs() -> set[bytes]:
    submitted = Submitted(["--each-file", "in/*", "true"])
    return {blob for name, blob in submitted.artifacts.items() if name.startswith("inputs-")}


def write_inputs(sizes: dict[str, int]) -> None:
    Path("in").mkdir(exist_ok=True)
    for name, size in sizes.items():
        Path("in", name).write_bytes(Random(name).randbytes(size))


def test_a_new_file_changes_one_pack_and_a_large_one_keeps_its_own(monkeypatch) -> None:
    monkeypatch.setattr(inputs, "PACK_BYTES_USUAL", 8192)
    write_inputs({f"b{number:03}": 1000 for number in range(200)} | {"b100-large": 20_000})
    before = pack_inputs()
    assert 10 < len(before) < 60
    write_inputs({"a": 1000})
    assert len(pack_inputs() - before) == 1
    os.rename("in/b100-large", "in/renamed")
    large = Path("in/renamed").read_bytes()
    assert sum(large in pack for pack in before & pack_inputs()) == 1


def test_the_last_packs_grow_if_there_would_be_too_many(monkeypatch) -> None:
    monkeypatch.setattr(inputs, "PACK_BYTES_USUAL", 1024)
    write_inputs({f"{number:03}": 2048 if number % 2 else 10 for number in range(400)})
    assert len(pack_inputs()) == inputs.PACKS_MAX
