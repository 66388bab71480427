"""`--on` with the name of a machine."""

from types import SimpleNamespace

import pytest

from coterie.features.exec.send.machines import select_machines

WORKER = {"roles": ["work"], "slots": 1, "state": "alive"}


@pytest.mark.parametrize(("is_temporary", "expected"), [(False, "office"), (True, "ID")])
def test_only_the_label_of_a_permanent_machine_overrides_a_name(is_temporary: bool, expected: str) -> None:
    office = {**WORKER, "name": "office", "peer": "ID", "labels": []}
    other = {**WORKER, "name": "other", "peer": "OTHER", "labels": ["office"], "is_temporary": is_temporary}
    options = SimpleNamespace(on=["office"], has_items=False)
    assert select_machines([office, other], options, needs_git=False).labels == [expected]
