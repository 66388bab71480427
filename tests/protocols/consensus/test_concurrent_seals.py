"""Tests runs for one trigger that become final at the same time, each in its own sequence."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.decisions import Slot
from coterie_protocols.clock.ops import RULES_V3, TriggerKey
from coterie_protocols.clock.submission import RULES_V4
from protocols.builders import run_of, submit
from protocols.finality_vectors import History
from protocols.replica_harness import ReplicaHarness, scheduling


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
@pytest.mark.parametrize(("rules", "duplicates"), [(RULES_V3, [False, False]), (RULES_V4, [False, True])])
def test_only_the_first_counts_and_both_keep_their_results(order, rules, duplicates) -> None:
    history, statuses = History(), ["success", "failure"]
    op = replace(submit(), rules=rules, epoch=1, trigger_key=TriggerKey("nightly", "schedule/1"))
    ids = [run_of(history.pen.write(author, op)) for author in (2, 3)]
    for index in order:
        history.run, history.slot = ids[index], Slot(ids[index], 1)
        history.decide(history.build_seal(statuses[index], {"t": history.finish(2 + index, "t", statuses[index])}))
    state = ReplicaHarness(history.pen, 1, scheduling(slots=0), settled=False).replica.state
    runs = [state.run(id) for id in ids]
    assert [bool(run.invalidation) for run in runs] == duplicates
    assert [run.get_status(state.authority) for run in runs] == statuses
