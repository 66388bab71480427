"""The resources that jobs request through `runs-on` labels, and the capacity that machines announce."""

import re
from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from coterie_protocols.fields import Fields

if TYPE_CHECKING:  # local runs do not need the encoder
    from coterie_protocols.encoding import Value

MIB: Final = 1024**2
GIB: Final = 1024**3
AMOUNT_MAX: Final = 2**53
GPUS_MAX: Final = 32
GPU_MODEL_CHARS_MAX: Final = 64
PAUSE_REASON_CHARS_MAX: Final = 128
HEAVY_LOAD_PERCENT: Final = 150

_NUMBER: Final = r"(\d{1,9}(?:\.\d{1,3})?)"
_CPU_LABEL: Final = re.compile(rf"cpu-{_NUMBER}", re.ASCII)
_SIZE_LABEL: Final = re.compile(rf"(memory|disk)-{_NUMBER}([mgt])i?b?", re.ASCII)
_GPU_LABEL: Final = re.compile(r"gpu(?:-([1-9]\d?))?", re.ASCII)
_UNITS: Final = {"m": MIB, "g": GIB, "t": 1024 * GIB}


@dataclass(frozen=True, slots=True)
class Resources:
    """Amounts of resources. `millicpus` counts thousandths of a CPU; `memory` and `disk` are in bytes."""

    millicpus: int = 0
    memory: int = 0
    disk: int = 0
    gpus: int = 0

    def __bool__(self) -> bool:
        return any(self._amounts)

    def __add__(self, other: "Resources") -> "Resources":
        return self.combine(other, lambda own, added: own + added)

    def __sub__(self, other: "Resources") -> "Resources":
        """Subtract each amount, stopping at zero."""
        return self.combine(other, lambda own, removed: max(0, own - removed))

    @property
    def _amounts(self) -> tuple[int, int, int, int]:
        return self.millicpus, self.memory, self.disk, self.gpus

    def combine(self, other: "Resources", operation: Callable[[int, int], int]) -> "Resources":
        """Apply `operation` to the two amounts of each resource."""
        return Resources(*map(operation, self._amounts, other._amounts))

    def fits_in(self, available: "Resources") -> bool:
        return not self - available

    def compute_coverage(self, available: "Resources") -> float:
        """Return the fraction of the scarcest requested resource that is available, at most 1."""
        pairs = zip(self._amounts, available._amounts, strict=True)
        return min([1.0, *(offered / requested for requested, offered in pairs if requested)])

    def to_labels(self) -> tuple[str, ...]:
        """Return the labels that request these amounts. Sizes are rounded up to whole MiB."""
        cpus = f"{self.millicpus / 1000:.3f}".rstrip("0").rstrip(".")
        labels = (
            f"cpu-{cpus}",
            f"memory-{_format_label_size(self.memory)}",
            f"disk-{_format_label_size(self.disk)}",
            "gpu" if self.gpus == 1 else f"gpu-{self.gpus}",
        )
        return tuple(label for label, amount in zip(labels, self._amounts, strict=True) if amount)


NO_RESOURCES: Final = Resources()


def _format_label_size(size: int) -> str:
    return f"{size // GIB}gb" if size % GIB == 0 else f"{-(-size // MIB)}mb"


@lru_cache(maxsize=1024)
def parse_resource_label(label: str) -> Resources:
    """Return what a label such as `cpu-8`, `memory-16gb` or `gpu` requests. Other labels request nothing."""
    label = label.lower()
    if match := _CPU_LABEL.fullmatch(label):
        return Resources(millicpus=_parse_thousandths(match[1]))
    if match := _SIZE_LABEL.fullmatch(label):
        size = -(-_parse_thousandths(match[2]) * _UNITS[match[3]] // 1000)  # rounded up
        return Resources(memory=size) if match[1] == "memory" else Resources(disk=size)
    if match := _GPU_LABEL.fullmatch(label):
        return Resources(gpus=int(match[1] or 1))
    return NO_RESOURCES


def parse_request(labels: Iterable[str], explicit_labels: AbstractSet[str] = frozenset()) -> Resources:
    """Return the largest amount of each resource that the labels request.

    `explicit_labels` are the lowercase labels of a machine. On that machine, they are plain labels and request nothing.
    """
    request = NO_RESOURCES
    for label in labels:
        if (amounts := parse_resource_label(label)) and label.lower() not in explicit_labels:
            request = request.combine(amounts, max)
    return request


@dataclass(frozen=True, slots=True)
class Gpu:
    """A graphics card. `memory` is in bytes, or 0 if it is unknown."""

    model: str
    memory: int = 0


@dataclass(frozen=True, slots=True)
class MachineStatus:
    """The capacity and condition of a machine.

    All of its jobs together may reserve `total`, and a single job may request `per_job`. `load_percent` is the load
    average per CPU. While `pause_reason` is set, the machine claims no new jobs. If it `is_unfit`, that reason is a
    fault, and the machine also hands over its other duties.
    """

    total: Resources = NO_RESOURCES
    per_job: Resources = NO_RESOURCES
    gpus: tuple[Gpu, ...] = ()
    load_percent: int = 0
    pause_reason: str = ""
    has_battery: bool = False
    is_often_absent: bool = False
    is_unfit: bool = False

    def is_much_busier_than(self, other: "MachineStatus") -> bool:
        """Return whether this machine is heavily loaded, and has at least twice the load of the other."""
        return self.load_percent >= max(HEAVY_LOAD_PERCENT, 2 * other.load_percent)


def machine_to_value(machine: MachineStatus) -> "Value":
    return {
        "total": _resources_to_value(machine.total),
        "job": _resources_to_value(machine.per_job),
        "gpus": [{"model": gpu.model, "memory": gpu.memory} for gpu in machine.gpus],
        "load": machine.load_percent,
        "paused": machine.pause_reason,
        **({"battery": True} if machine.has_battery else {}),
        **({"absent": True} if machine.is_often_absent else {}),
        **({"unfit": True} if machine.is_unfit else {}),
    }


def _resources_to_value(amounts: Resources) -> "Value":
    return {"cpu": amounts.millicpus, "memory": amounts.memory, "disk": amounts.disk, "gpu": amounts.gpus}


def parse_machine_untrusted(value: object) -> MachineStatus:
    """Parse the `machine` of an announcement. Raise BadMessage if it is malformed."""
    fields = Fields(value, "machine")
    return MachineStatus(
        total=_parse_resources(fields.raw("total")),
        per_job=_parse_resources(fields.raw("job")),
        gpus=fields.items("gpus", GPUS_MAX, _parse_gpu),
        load_percent=fields.integer("load", 0, AMOUNT_MAX),
        pause_reason=fields.text("paused", PAUSE_REASON_CHARS_MAX),
        has_battery=fields.raw("battery") is True,
        is_often_absent=fields.raw("absent") is True,
        is_unfit=fields.raw("unfit") is True,
    )


def _parse_resources(value: object) -> Resources:
    fields = Fields(value, "resources")
    return Resources(*(fields.integer(name, 0, AMOUNT_MAX) for name in ("cpu", "memory", "disk", "gpu")))


def _parse_gpu(value: object) -> Gpu:
    fields = Fields(value, "gpu")
    return Gpu(fields.text("model", GPU_MODEL_CHARS_MAX), fields.integer("memory", 0, AMOUNT_MAX))


def _parse_thousandths(number: str) -> int:
    """Return a match of `_NUMBER` multiplied by 1000, without the rounding errors of floats."""
    whole, _, fraction = number.partition(".")
    return int(whole + fraction.ljust(3, "0"))
