"""`--on` with the name of a machine."""

import pytest

from coterie.features.exec.send.machines import resolve_labels


@pytest.mark.parametrize(("is_temporary", "expected"), [(False, "office"), (True, "ID")])
def test_only_the_label_of_a_permanent_machine_overrides_a_name(is_temporary: bool, expected: str) -> None:
    office = {"name": "office", "peer": "ID", "labels": []}
    other = {"name": "other", "peer": "OTHER", "labels": ["office"], "is_temporary": is_temporary}
    assert resolve_labels([office, other], ["office"]) == [expected]
