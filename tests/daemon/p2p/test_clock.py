"""Tests for the compatibility class `MerkleClock`, which is backed by signed events."""

import json
import threading
from pathlib import Path

import pytest

from coterie.p2p import MerkleClock
from coterie.p2p.ledger import Ledger


def open_stored_clock(directory: Path, name: str = "a") -> MerkleClock:
    return MerkleClock(name, ledger=Ledger(name, directory / f"{name}.db"))


def test_each_entry_names_the_one_before_it() -> None:
    clock = MerkleClock("a")
    assert (clock.logical_clock, clock.head_hash, clock.get_head(), clock.merkle_root) == (0, None, None, None)
    first, second = clock.append({"event": 1}), clock.append({"event": 2})
    assert (first.parent_hash, second.parent_hash) == (None, first.hash)
    assert (first.logical_clock, second.logical_clock, clock.logical_clock) == (1, 2, 2)
    assert (clock.get_head(), clock.head_hash, clock.nodes) == (second, second.hash, [first, second])
    assert (second.peer_id, second.data, len(second.hash)) == ("a", {"event": 2}, 64)


def test_merged_clock_is_valid_and_extends_both_histories() -> None:
    one, other = MerkleClock("one"), MerkleClock("other")
    own_node, other_node = one.append("mine"), other.append("theirs")
    assert one.merge(other) == 1
    assert one.merge(other) == 0
    assert one.verify_chain()
    assert {node.hash for node in one.nodes} == {own_node.hash, other_node.hash}
    assert one.append("next").logical_clock == 2
    assert one.vector == {"one": 2, "other": 1}
    assert other.merge(one) == 2
    assert other.merkle_root == one.merkle_root


def test_clocks_are_compared_by_their_entries() -> None:
    one, other = MerkleClock(node_id="one"), MerkleClock(node_id="other")
    assert one.compare(other) == 0
    one.tick()
    assert (one.compare(other), other.compare(one)) == (1, -1)
    other.tick()
    assert one.compare(other) == 0
    other.update(one)
    assert (one.compare(other), other.compare(one)) == (-1, 1)
    assert one.get_hash() != other.get_hash()


def test_clock_round_trips_through_json() -> None:
    clock = MerkleClock("a")
    clock.append({"b": 1, "a": [None, 1.5]})
    clock.append("ü\ud800")
    again = MerkleClock.from_dict(json.loads(json.dumps(clock.to_dict())))
    assert (again.peer_id, again.nodes, again.merkle_root) == ("a", clock.nodes, clock.merkle_root)
    assert again.verify_chain()
    assert again.append("more").parent_hash == clock.head_hash
    assert again.verify_chain()


@pytest.mark.parametrize("change", ["data", "events", "node"])
def test_tampered_clock_fails_verification(change: str) -> None:
    clock = MerkleClock("a")
    clock.append({"paid": 1})
    if change == "node":
        clock.nodes[0].data = {"paid": 2}
        assert not clock.verify_chain()
        return
    document = clock.to_dict()
    if change == "data":
        document["nodes"][0]["data"] = {"paid": 2}
    else:
        last = document["events"][-1]
        document["events"][-1] = last[:-1] + ("0" if last[-1] != "0" else "1")
    assert not MerkleClock.from_dict(document).verify_chain()


def test_non_json_data_is_stored_as_text() -> None:
    clock = MerkleClock("a")
    assert clock.append({"at": Path("/x")}).data == {"at": "/x"}
    assert clock.append({(1, 2): 3}).data == "{(1, 2): 3}"
    assert clock.append().data is None
    assert clock.verify_chain()


def _write_three(clock: MerkleClock) -> None:
    for number in range(3):
        clock.append(number)


def test_concurrent_writers_share_one_stored_history(tmp_path: Path) -> None:
    clock, same = open_stored_clock(tmp_path), open_stored_clock(tmp_path)
    writers = [threading.Thread(target=_write_three, args=(writer_clock,)) for writer_clock in (clock, same, clock)]
    for writer in writers:
        writer.start()
    for writer in writers:
        writer.join()
    assert clock.logical_clock == same.logical_clock == open_stored_clock(tmp_path).logical_clock == 9
    assert clock.verify_chain()


def test_stored_clock_survives_removal_of_its_directory(tmp_path: Path) -> None:
    clock = open_stored_clock(tmp_path / "state")
    clock.append("before")
    (tmp_path / "state").rename(tmp_path / "moved")
    clock.append("after")
    assert [node.data for node in open_stored_clock(tmp_path / "state").nodes] == ["before", "after"]
    assert [node.data for node in open_stored_clock(tmp_path / "moved").nodes] == ["before"]
