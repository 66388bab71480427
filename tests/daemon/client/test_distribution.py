"""Tests how a distributed run is fitted to the releases, labels and slots of the machines."""

from types import SimpleNamespace

import pytest

from coterie import Task, Workflow
from coterie.client.distribution import choose_distribution
from coterie.client.request import prepare
from coterie_protocols.errors import UserError

MEMBERS = [
    {"peer": "a", "state": "self", "version": "0.6", "slots": 2, "labels": []},
    {"peer": "b", "state": "alive", "version": "newer", "slots": 3, "labels": ["nas"]},
    {"peer": "c", "state": "gone", "version": "0.6", "slots": 8, "labels": []},
    {"peer": "d", "state": "alive", "version": "0.5", "slots": 16, "labels": ["tape"]},
]


def choose(tree, **options):
    workflow = Workflow("w")
    workflow.add_task(Task("step", "module:function", **options))
    calls = SimpleNamespace(members=lambda: {"members": MEMBERS})
    return choose_distribution(calls, prepare(workflow, tree), "job")


def test_only_current_machines_that_are_online_count(tmp_path) -> None:
    assert choose(tmp_path).count_slots([]) == 5
    assert choose(tmp_path).count_slots(["NAS"]) == 3


def test_a_run_that_depends_on_an_older_machine_keeps_the_older_form(tmp_path) -> None:
    assert choose(tmp_path, runs_on="tape") is None
    assert choose(tmp_path, runs_on="absent") is not None
    with pytest.raises(UserError, match=r"need release 0\.6"):
        choose(tmp_path, runs_on="tape", rate="1/s")
