"""Describes this machine's `runs-on` labels and resources."""

import math
import os
import platform
from collections.abc import Iterable
from typing import Final

from coterie.system.quota import read_cpu_quota, read_memory_quota
from coterie_protocols.runner_labels import X64, is_x64_label

_ARCHITECTURES: Final = {"x86_64": "x64", "amd64": "x64", "aarch64": "arm64", "armv7l": "arm", "i686": "x86"}
_LABEL_ARCHITECTURES: Final = {
    "arm": "arm64",
    "arm64": "arm64",
    "aarch64": "arm64",
    "x64": "x64",
    "amd64": "x64",
    "intel": "x64",
}


def get_architecture() -> str:
    """Return `x64`, `arm64`, `arm` or `x86`, or the system's name for any other architecture."""
    name = platform.machine().lower()
    return _ARCHITECTURES.get(name, name)


def parse_label_architecture(label: str) -> str:
    """Return the architecture in a GitHub-hosted runner label such as `ubuntu-24.04-arm`, or an empty string."""
    return next((_LABEL_ARCHITECTURES[word] for word in label.split("-") if word in _LABEL_ARCHITECTURES), "")


def get_default_labels() -> tuple[str, ...]:
    """Return the labels for this machine's operating system and architecture, and `self-hosted`."""
    return "self-hosted", platform.system().lower(), get_architecture()


def explain_architecture(labels: Iterable[str]) -> str:
    """Return a notice for a job whose labels name an x64 runner, if this machine has another architecture."""
    label = next(filter(is_x64_label, labels), "")
    if not label or (architecture := get_architecture()) == X64:
        return ""
    return (
        f"##[notice]{label} is an x64 runner, but this job runs on {architecture}: no x64 machine offers that label, "
        "or this machine was chosen explicitly."
    )


def count_cpus() -> int:
    """Return the number of CPUs that this process may use. A container's quota is rounded up."""
    count = len(os.sched_getaffinity(0))
    return min(count, math.ceil(read_cpu_quota() or count))


def get_memory_bytes() -> int:
    """Return the size of this machine's physical memory, or a container's limit if that is lower."""
    size = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    return min(size, read_memory_quota() or size)


def compute_usable_memory() -> int:
    """Return 7/8 of the machine's memory, leaving the rest for the daemon and other programs."""
    return get_memory_bytes() * 7 // 8


def get_machine_resources() -> dict[str, float]:
    """Return this machine's resources in the engine's units: `cpu` in CPUs and `memory` in bytes."""
    return {"cpu": float(count_cpus()), "memory": float(get_memory_bytes())}
