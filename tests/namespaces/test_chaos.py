"""Tests that results stay final and deployments run once while real daemons are partitioned, paused and killed."""

import json
import os
from collections import Counter
from collections.abc import Callable
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import pytest

from namespaces.chaos import ChaosTest
from namespaces.chaos_history import Execution, History, Observation, Pause, find_violations
from namespaces.lab import Lab, require_lab
from namespaces.push_chaos import PushChaosTest
from namespaces.push_history import find_push_violations

NIGHTLY_S = 60 * float(os.environ.get("CHAOS_MINUTES", "30"))
NIGHTLY_SEED = int(os.environ.get("CHAOS_SEED", "2"))
pytestmark = pytest.mark.timeout(NIGHTLY_S + 900)


@pytest.mark.daemons
@pytest.mark.parametrize(
    ("seed", "duration_s", "fault_s_max"),
    [
        pytest.param(1, 6.0, 5.0, id="short"),
        pytest.param(NIGHTLY_SEED, NIGHTLY_S, 15.0, id="long", marks=pytest.mark.nightly),
    ],
)
def test_guarantees_hold_under_random_faults(tmp_path: Path, seed: int, duration_s: float, fault_s_max: float) -> None:
    require_lab()
    with Lab() as lab:
        test = ChaosTest(lab, tmp_path, seed)
        test.run(duration_s, fault_s_max)
    history = test.history
    starts = Counter(execution.job for execution in history.executions)
    print(f"{len(history.acknowledged)} runs, {len(history.observations)} observations, starts: {dict(starts)}")
    assert find_violations(history, test.cluster.peers) == []
    assert starts["deploy"]


@pytest.mark.daemons
@pytest.mark.nightly
@pytest.mark.needs_tool("gitea")
def test_pushes_survive_random_faults(tmp_path: Path) -> None:
    require_lab()
    with Lab() as lab:
        test = PushChaosTest(lab, tmp_path, NIGHTLY_SEED)
        # Some faults outlast the 20 s after which ordinary jobs start without the voters' confirmation.
        test.run(NIGHTLY_S, fault_s_max=25.0)
    history = test.history
    starts = Counter(execution.job for execution in history.executions)
    (tmp_path / "history.json").write_text(json.dumps(asdict(history)))  # for diagnosing a failure
    print(f"pushes: {dict(Counter(push.kind for push in history.pushes))}, faults: {test.cluster.applied_faults}")
    print(f"runs: {dict(Counter(run['status'] for run in history.runs))}, starts: {dict(starts)}")
    assert find_push_violations(history) == []
    assert starts["deploy"] > 1, "nothing was deployed after the healthy phase"


def make_document(run: int, status: str = "success", finality: str = "final") -> dict[str, Any]:
    job = {"status": status, "outputs": {"value": f"v{run}"}, "log": None, "attempts": [{"peer": "A"}]}
    jobs = [{**job, "id": "build"}, {**job, "id": "deploy"}]
    return {"workflow": f"run {run}", "status": status, "finality": finality, "jobs": jobs}


def make_history() -> History:
    """Return a correct history of two runs."""
    history = History(acknowledged={1, 2}, older_runs={1: frozenset(), 2: frozenset({1})}, healthy_runs={1})
    for run in (1, 2):
        history.executions += [
            Execution(run, job, "anna", f"v{run}", run, at, at + 1, is_complete=True)
            for job, at in (("build", 100.0 * run), ("deploy", 100.0 * run + 2))
        ]
        history.observations.append(Observation(100.0 * run + 5, "anna", make_document(run)))
    return history


def report_again(**changes: str) -> Callable[[History], None]:
    return lambda history: history.observations.append(Observation(300.0, "anna", make_document(1, **changes)))


def change_execution(index: int, **changes: Any) -> Callable[[History], None]:
    return lambda history: history.executions.__setitem__(index, replace(history.executions[index], **changes))


@pytest.mark.parametrize(
    ("damage", "violation"),
    [
        (report_again(status="failure"), "the final result of run 1 changed"),
        (report_again(finality="provisional"), "stopped being final"),
        (lambda history: history.acknowledged.add(3), "never became final"),
        (lambda history: history.executions.append(history.executions[0]), "build of run 1 started 2 times"),
        (lambda history: history.executions.append(history.executions[3]), "deploy of run 2 started 2 times"),
        (change_execution(0, started_at=150.0), "started in a final run"),
        (change_execution(1, token=3), "an older run was deployed after a newer one"),
        (change_execution(1, last_seen_at=203.0), "still running when the next one started"),
        (change_execution(1, value="other"), "records the build v1, but deployed other"),
        (change_execution(1, is_complete=False), "recorded as a success"),
        (change_execution(0, machine="bert"), "omits an attempt"),
    ],
)
def test_checker_detects_each_kind_of_violation(damage: Callable[[History], None], violation: str) -> None:
    history, peers = make_history(), {"anna": "A", "bert": "B"}
    assert find_violations(history, peers) == []
    damage(history)
    assert any(violation in found for found in find_violations(history, peers))


def test_deployment_of_a_paused_daemon_may_overlap_with_the_next() -> None:
    history = make_history()
    change_execution(1, last_seen_at=203.0)(history)
    history.pauses.append(Pause("anna", 102.5, 203.0))
    assert find_violations(history, {"anna": "A"}) == []
