"""Tests what a terminal shows about a healthy testnet, on a machine other than the one that submitted the run."""

import hashlib
import json
import re

import pytest

from support.manual import open_reader

pytestmark = pytest.mark.daemons

MATRIX = "on: push\njobs: {test: {runs-on: linux, strategy: {matrix: {n: [1, 2, 3]}}, steps: [{run: echo tested}]}}"


@pytest.fixture(scope="module")
def show(tmp_path_factory):
    with open_reader(tmp_path_factory.mktemp("screens"), has_terminal=True) as reader:
        laptop = reader.get_machine("laptop")
        (laptop.directory / "project").mkdir()
        reader.run("laptop", "cd project")
        (laptop.directory / "ci.yml").write_text(MATRIX)
        try:
            reader.run("laptop", "coterie testnet up --peers 2 --dir lab")
            run = json.loads(laptop.run("coterie --socket lab/peer-1/control.sock submit ci.yml --json").stdout)["run"]
            reader.run("laptop", "export COTERIE_SOCKET=$PWD/lab/peer-2/control.sock")
            reader.run("laptop", f"coterie watch --final {run}")
            reader.placeholders["RUN"] = run
            yield lambda command: reader.run("laptop", f"coterie {command}")
        finally:
            laptop.run("coterie testnet down --dir lab")


def test_each_machine_has_one_row_without_the_common_labels(show) -> None:
    _, own, founder = show("peer list").splitlines()
    assert re.fullmatch("peer-2 +idle .*this machine", own)
    assert re.fullmatch("peer-1 .* admin, voter *", founder)


def test_the_newest_log_has_its_setup_folded(show) -> None:
    log = show("logs")
    assert "| tested" in log
    assert "Authority:" not in log
    assert "Authority:" in show("logs -t")


def test_a_reader_can_recompute_the_ranking_of_a_matrix(show) -> None:
    _, *jobs = show("explain RUN test").split("✓ success")
    assert len(jobs) == 3
    for job in jobs:
        [job_hash] = re.findall(r"job hash (\w+)", job)
        rows = re.findall(r"(\d+)  peer-\d  (\w+)(.*)", job)
        assert len(rows) == 2
        for distance, peer, _ in rows:
            difference = int(job_hash, 16) ^ int(hashlib.sha256(peer.encode()).hexdigest(), 16)
            assert difference.bit_count() == int(distance)
        [rank] = re.findall(r"ranked (\d) of 2", job)
        assert "claimed" in rows[int(rank) - 1][2]


def test_the_log_of_a_command_hides_how_it_was_started(show) -> None:
    show("exec -- sh -c 'echo tested >&2'")
    assert show("logs last") == "tested\n"
    log = show("logs last --all")
    assert "| tested" in log
    assert "COTERIE_EXEC" not in log
    assert "::" not in log


def test_the_network_needs_no_fix(show) -> None:
    status = show("network status")
    assert "fix" not in status
    assert "too few" not in status


def test_the_original_commands_show_the_real_machines(show) -> None:
    assert "peer-1, peer-2 (this machine)" in show("p2p-workflow status")
    assert "peer-1" in show("p2p-workflow clock")


def test_a_failed_item_is_not_blamed_on_a_missing_checkout(show) -> None:
    show("exec --each <(echo a) -- false || true")
    log = show("logs --log-failed")
    assert "1 a | failed: exit code 1" in log
    assert "actions/checkout" not in log


def test_a_command_names_the_run_that_it_has_chosen(show) -> None:
    show("exec --name greeting -- true")
    assert show("explain").startswith("the newest run is greeting")


def test_the_status_of_the_testnet_has_a_summary_and_one_row_for_each_machine(show) -> None:
    summary, _, first, second, *_, hint = show("testnet status --dir lab").splitlines()
    assert summary.startswith("2 of 2 machines running")
    assert first.startswith("peer-1")
    assert second.startswith("peer-2")
    assert re.search("export COTERIE_SOCKET=.*lab/peer-1/control.sock", hint)
