"""Tests resource labels and the encoding of a machine's status."""

import pytest

from coterie_protocols.errors import BadMessage
from coterie_protocols.resources import (
    GIB,
    MIB,
    Gpu,
    MachineStatus,
    Resources,
    machine_to_value,
    parse_machine_untrusted,
    parse_request,
)


@pytest.mark.parametrize(
    ("labels", "expected"),
    [
        (["self-hosted", "GPU", "cpu-8", "Memory-16GB"], Resources(8000, 16 * GIB, 0, 1)),
        (["cpu-0.5", "memory-400mib", "disk-1.5gb", "gpu-2"], Resources(500, 400 * MIB, 1536 * MIB, 2)),
        (["memory-16G", "disk-512Mi"], Resources(0, 16 * GIB, 512 * MIB)),
        (["cpu-2", "cpu-4"], Resources(4000)),
        (["cpu-large", "memory-16", "gpu-a100", "gpu-4090", "cpu-" + "9" * 200], Resources()),
    ],
)
def test_labels_request_resources(labels: list[str], expected: Resources) -> None:
    assert parse_request(labels) == expected
    assert parse_request(expected.to_labels()) == expected


def test_machine_status_round_trips_and_is_validated() -> None:
    machine = MachineStatus(Resources(1, 2, 3, 1), Resources(1, 1, 1, 1), (Gpu("A100", GIB),), 30, "on battery")
    assert parse_machine_untrusted(machine_to_value(machine)) == machine
    with pytest.raises(BadMessage):
        parse_machine_untrusted(machine_to_value(MachineStatus(Resources(memory=-1))))
