"""`--on` with the name of a machine."""

from types import SimpleNamespace

import pytest

from coterie.features.exec.send.machines import select_machines

WORKER = {"roles": ["work"], "slots": 1, "state": "alive"}


@pytest.mark.parametrize(
    ("temporary", "expected"), [((), "office"), (("other",), "ID"), (("office", "other"), "office")]
)
def test_a_label_overrides_a_name_unless_it_poses_as_a_permanent_machine(temporary, expected: str) -> None:
    office = {**WORKER, "name": "office", "peer": "ID", "labels": [], "is_temporary": "office" in temporary}
    other = {**WORKER, "name": "other", "peer": "OTHER", "labels": ["office"], "is_temporary": "other" in temporary}
    options = SimpleNamespace(on=["office"], has_items=False)
    assert select_machines([office, other], options, needs_git=False).labels == [expected]
