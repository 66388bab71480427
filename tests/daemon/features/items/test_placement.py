"""Which machine gets which item, if items have input files. Each file is named after its position."""

from collections import Counter

import pytest

from coterie.features.items.ledger.leases import Verdict
from coterie.features.items.ledger.ledger import Ledger
from coterie.lists.plan import Plan


class Machines:
    """Machines with one lane each, which fetch what they lack and what they are told to."""

    def __init__(self, inputs, total, held):
        self.ledger = Ledger(Plan(total), bytes(total), inputs=inputs)
        self.inputs = inputs
        self.stores = {machine: set(keys) for machine, keys in held.items()}
        self.fetches = Counter()
        self.waits = 0
        self.ran = {machine: [] for machine in held}
        self.order = []
        for machine, keys in held.items():
            self.ledger.join(machine, machine, (), 0)
            self.ledger.hold(machine, keys)
            self.ledger.offer(machine, 1, is_ready=True)

    def fetch(self, machine, key) -> bool:
        is_new = key is not None and key not in self.stores[machine]
        if is_new:
            self.stores[machine].add(key)
            self.fetches[key] += 1
        return is_new

    def run(self, durations=None):
        """Every item is so quick that leases would grow."""
        now = 0.0
        running = {}
        for request in range(10_000):
            for machine in sorted(self.stores.keys() - running.keys()):
                self.ledger.request(machine, 0, request)
            for machine, lease in self.ledger.assign(now):
                positions = [attempt.position for attempt in lease.tries]
                [key] = {self.inputs[max(filter(position.__ge__, self.inputs))] for position in positions}
                self.waits += self.fetch(machine, key)
                self.fetch(machine, self.ledger.reserve_input(machine))
                self.ran[machine] += positions
                self.order += positions
                running[machine] = (now + (durations or {}).get(machine, 1) / 1000 * len(positions), lease)
            self.ledger.check_invariants()
            if not running:
                break
            machine = min(running, key=lambda name: running[name][0])
            now, lease = running.pop(machine)
            verdicts = {attempt.position: Verdict.SUCCEEDED for attempt in lease.tries}
            self.ledger.report(machine, lease.request, verdicts, None, now)
        assert self.ledger.is_complete
        return self


def name_files(total: int) -> dict[int, str]:
    return {position: str(position) for position in range(total)}


def test_an_item_goes_to_the_machine_that_has_its_input() -> None:
    held = {"a": ["1", "2", "5", "7"], "b": ["0", "3", "4", "6"]}
    machines = Machines(name_files(8), 8, held).run()
    assert machines.ran == {"a": [1, 2, 5, 7], "b": [0, 3, 4, 6]}
    assert not machines.fetches


def test_a_machine_that_has_all_inputs_leaves_the_shared_ones_to_the_others() -> None:
    machines = Machines(name_files(6), 6, {"all": list("012345"), "some": list("012")}).run()
    assert not machines.fetches


def test_no_slot_idles_for_the_sake_of_inputs() -> None:
    machines = Machines(name_files(8), 8, {"a": list("01234567"), "b": []}).run()
    assert machines.ran == {"a": [0, 1, 2, 3], "b": [7, 6, 5, 4]}


@pytest.mark.parametrize("durations", [{}, {"b": 1.7}])
def test_the_next_input_arrives_in_advance_and_each_travels_once(durations) -> None:
    machines = Machines(name_files(40), 40, {"a": [], "b": []}).run(durations)
    assert set(machines.fetches.values()) == {1}
    assert machines.waits <= 4  # the first and the last of each machine


def test_items_that_share_an_input_stay_together() -> None:
    inputs = {0: 0, 10: "large", 11: 0, 20: 1, 40: "large", 41: 2}
    machines = Machines(inputs, 50, {"a": [], "b": []}).run()
    assert sorted(machines.order) == list(range(50))
    assert machines.fetches[0] == machines.fetches["large"] == 1


def test_one_item_at_a_time_runs_in_the_order_of_the_list() -> None:
    ledger = Ledger(Plan(3, jobs=1), bytes(3), inputs=name_files(3))
    ledger.join("a", "a", (), 0)
    ledger.hold("a", ["2"])
    ledger.offer("a", 1, is_ready=True)
    ledger.request("a", 0, 1)
    [(_, lease)] = ledger.assign(0)
    assert lease.tries[0].position == 0


def test_the_inputs_of_finished_items_are_not_fetched() -> None:
    ledger = Ledger(Plan(6), b"\1\1\1\0\0\0", inputs=name_files(6))
    ledger.join("a", "a", (), 0)
    ledger.offer("a", 1, is_ready=True)
    ledger.request("a", 0, 1)
    ledger.assign(0)
    assert ledger.reserve_input("a") == "4"
