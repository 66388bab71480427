"""Whether a machine counts as one that sleeps."""

from pathlib import Path

from coterie.app.absences import Absences
from coterie.system.owner_activity import is_portable
from simulation.memory_store import MemoryStore

HOUR_S = 3600
START_S = 1_800_000_000


def run_daemon(store: MemoryStore, from_h: int, to_h: int) -> bool:
    absences = Absences(store)
    return [absences.record_presence(START_S + at_s) for at_s in range(from_h * HOUR_S, to_h * HOUR_S, 300)][-1]


def test_two_nights_are_often_but_one_outage_is_not() -> None:
    store = MemoryStore()
    assert not run_daemon(store, 0, 8)
    assert not run_daemon(store, 200, 208)
    assert run_daemon(store, 224, 232)
    assert not run_daemon(store, 232, 300)


def test_an_uninterruptible_power_supply_is_not_a_laptops_battery(tmp_path: Path) -> None:
    for kind, expected in (("UPS", False), ("Battery", True)):
        (tmp_path / kind).mkdir()
        (tmp_path / kind / "type").write_text(f"{kind}\n")
        assert is_portable(tmp_path) is expected
