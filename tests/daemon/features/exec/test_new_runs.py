"""What `coterie output --new` does with runs that it cannot deliver, against a daemon's recorded answers."""

import pytest

from coterie.client.calls.connection import RequestRejected
from coterie.features.exec.receive.new_runs import read_new


class Daemon:
    def __init__(self, *runs: str) -> None:
        self.runs = {run: self.describe(run) for run in runs}
        self.listing = {"began_ms": 1000, "pruned_ms": 0, "now_ms": 5000}
        self.errors: dict[str, str] = {}
        self.delivered: list[str] = []
        self.released: list[str] = []

    def describe(self, run: str) -> dict:
        flags = dict.fromkeys(("awaits_delivery", "may_have_expired", "is_duplicate"), False)
        return {"command": {"run": run, "first_run": run}, "ended_ms": 2000, **flags}

    def get(self, path: str, name: str) -> dict:
        return {**self.listing, "runs": list(self.runs.values())}

    def post(self, path: str, ended_ms: int) -> None:
        self.released.append(path.split("/")[3])

    def read(self, command, receipt) -> int:
        if command["run"] in self.errors:
            raise RequestRejected({"code": self.errors[command["run"]], "detail": "no machine has it"})
        self.delivered.append(command["run"])
        receipt.is_complete = True
        return 0

    def collect(self, *skipped: str) -> int:
        return read_new(self, "news", skipped, self.read, follow=False)


@pytest.fixture
def daemon(tmp_path, monkeypatch) -> Daemon:
    monkeypatch.setattr("coterie.features.exec.local.records.get_user_data_dir", lambda: tmp_path)
    return Daemon("one", "two")


@pytest.mark.parametrize(("code", "is_old"), [("try-later", True), ("file-gone", False)])
def test_an_expired_run_is_reported_once(daemon, capsys, code: str, is_old: bool) -> None:
    daemon.errors["one"] = code
    daemon.runs["one"]["may_have_expired"] = is_old
    assert daemon.collect() == 1
    assert "run one has expired" in capsys.readouterr().err
    assert daemon.collect() == 0
    assert daemon.delivered == ["two"]


def test_a_run_on_an_offline_machine_is_not_released_and_holds_back_the_next(daemon) -> None:
    daemon.errors["one"] = "try-later"
    daemon.runs["one"]["awaits_delivery"] = True
    assert daemon.collect() == 1
    assert daemon.released == []
    daemon.errors.clear()
    assert daemon.collect() == 0
    assert daemon.delivered == ["one", "two"]
    assert daemon.released == ["one"]


def test_a_skipped_run_is_released(daemon) -> None:
    daemon.runs["one"]["awaits_delivery"] = True
    assert daemon.collect("one") == 0
    assert daemon.delivered == ["two"]
    assert daemon.released == ["one"]


def test_an_unfinished_run_and_a_replaced_result_are_delivered_later(daemon) -> None:
    daemon.runs["two"]["ended_ms"] = 0
    assert daemon.collect() == 0
    daemon.runs["one"]["ended_ms"] = daemon.runs["two"]["ended_ms"] = 3000
    assert daemon.collect() == 0
    assert daemon.delivered == ["one", "one", "two"]


def test_history_that_was_pruned_since_the_last_call_is_reported_once(daemon, capsys) -> None:
    daemon.collect()
    daemon.listing |= {"pruned_ms": 6000, "now_ms": 9000}
    assert daemon.collect() == 1
    assert daemon.collect() == 0
    assert capsys.readouterr().err.count("runs of news may be missing") == 1
