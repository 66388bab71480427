"""Formats the capacity of a member for display."""

from collections import Counter
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from coterie.formats.documents import CapacityDocument


def format_capacity(capacity: "CapacityDocument", *, brief: bool = False) -> str:
    """Format the reserved and total resources. `brief` omits the free disk space, the load and the GPU models."""
    parts = [
        f"{capacity['cpus_reserved']:g}/{capacity['cpus']:g} CPUs",
        f"{_format_gib(capacity['memory_reserved'])}/{_format_gib(capacity['memory'])} GiB",
    ]
    if gpus := capacity["gpus"]:
        models = Counter(gpu["model"] + f" {_format_gib(gpu['memory'])} GiB" * bool(gpu["memory"]) for gpu in gpus)
        details = "" if brief else f" ({', '.join(models)})"
        parts.append(f"{capacity['gpus_reserved']}/{len(gpus)} GPUs{details}")
    if not brief:
        parts += [f"{_format_gib(capacity['disk_free'])} GiB disk free", f"load {capacity['load_percent']}%"]
    return ", ".join(parts)


def _format_gib(size: int) -> str:
    return f"{size / 1024**3:.1f}".removesuffix(".0")
