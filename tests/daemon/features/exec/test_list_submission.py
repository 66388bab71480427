"""What `coterie exec` submits for a list, depending on its options and on the releases of the machines."""

from dataclasses import asdict
from pathlib import Path
from random import Random

import pytest
from click.testing import CliRunner
from zstandard import ZstdDecompressor

from coterie.features.exec import command
from coterie.lists.plan import ITEMS_MEMBER, PLAN_MEMBER, Item, Plan, name_list, name_pack
from coterie_protocols.errors import UserError
from coterie_protocols.names import DISPATCHER_LABEL, PILOT_LABEL
from support.exec_submission import BLOB_BYTES_MAX, FakeClient, Submitted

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
    expected = Plan(TOTAL, **growth | fields, has_outputs="--output" in options)
    assert plan == {**asdict(expected), "pack_starts": []}


@pytest.mark.parametrize(("percent", "total", "allowed"), [(10, 50, 5), (3.9, 50, 1), (0.57, 10_000, 57)])
def test_a_percentage_of_failures_is_rounded_down(percent: float, total: int, allowed: int) -> None:
    assert Plan(total, failures_percent=percent).count_allowed_failures(total) == allowed


def test_input_files_travel_compressed_in_packs_that_fit_a_blob() -> None:
    contents = {"a.in": b"", "b.in": Random(1).randbytes(250_000), "c.in": b"text\n" * 1_000_000, "d.in": b"short"}
    for name, content in contents.items():
        Path(name).write_bytes(content)
    submitted = Submitted(["--each-file", "*.in", "cat"])
    packs = {name: blob for name, blob in submitted.artifacts.items() if name != name_list("command")}
    received = {}
    for item in map(Item.decode, submitted.read(name_list("command"), ITEMS_MEMBER).splitlines()):
        frame = b"".join(packs[name_pack(pack)][offset : offset + size] for pack, offset, size in item.file.pieces)
        received[item.text] = ZstdDecompressor().decompressobj().decompress(frame)
    assert received == contents
    assert len(packs) == 3
    assert max(map(len, packs.values())) <= BLOB_BYTES_MAX


@pytest.mark.parametrize(
    ("options", "machines"),
    [
        ([], [("0.7", "self")]),
        ([], [("0.7", "self"), ("0.6", "alive")]),
        ([], [("0.7", "alive"), ("0.6", "alive")]),
        ([], [("0.7", "gone"), ("0.6", "gone")]),
        (["--on", "has-0.6"], [("0.7", "self"), ("0.6", "gone")]),
        (["--on", "has-0.7"], [("0.7", "gone"), ("0.6", "alive")]),
    ],
)
def test_a_list_uses_the_queue_unless_only_older_machines_can_run_it_now(options, machines) -> None:
    jobs = Submitted([*options, "--max-failures", "1", *EACH], machines).jobs
    assert set(jobs) == {"command", "command--batch"}
    assert DISPATCHER_LABEL in jobs["command"]["runs-on"]
    assert PILOT_LABEL in jobs["command--batch"]["runs-on"]


NEEDING_BATCHES = pytest.mark.parametrize(
    ("options", "machines"),
    [
        ([], [("0.6", "alive")]),
        ([], [("0.7", "gone"), ("0.6", "alive")]),
        (["--on", "has-0.6"], [("0.7", "self"), ("0.6", "alive")]),
        pytest.param([], [("0.6", "self"), ("0.7", "alive")], id="the local daemon cannot read a queue's results"),
    ],
)


@NEEDING_BATCHES
def test_older_machines_get_batches(options, machines) -> None:
    jobs = Submitted([*options, *EACH], machines).jobs
    assert set(jobs) == {"command", "command--items", "command--batch"}
    assert "batch" in jobs["command--batch"]["strategy"]["matrix"]
    assert {DISPATCHER_LABEL, PILOT_LABEL}.isdisjoint(label for job in jobs.values() for label in job["runs-on"])


@NEEDING_BATCHES
@pytest.mark.parametrize("option", [["--max-failures", "0"], ["--unordered"], ["--json"]], ids=lambda option: option[0])
def test_batches_refuse_the_options_of_the_queue(monkeypatch, options, machines, option) -> None:
    client = FakeClient(machines)
    monkeypatch.setattr(command, "get_client", lambda _: client)
    with pytest.raises(UserError, match=rf"^{option[0]} cannot be used, because .*box-0\.6") as raised:
        CliRunner().invoke(command.exec_command, [*options, *option, *EACH], catch_exceptions=False)
    assert "box-0.7" not in str(raised.value)
    assert not client.blobs
