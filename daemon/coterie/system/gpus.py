"""Detects this machine's GPUs and their device nodes."""

import os
import re
import shutil
import subprocess
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Final, Literal

from coterie_protocols.resources import GPU_MODEL_CHARS_MAX, GPUS_MAX, MIB, Gpu

NVIDIA_SMI_TIMEOUT_S: Final = 10.0
_SHARED_NODES: Final = ("nvidiactl", "nvidia-uvm", "nvidia-uvm-tools", "nvidia-modeset", "kfd")
_NVIDIA_NODE: Final = re.compile(r"nvidia(\d+)", re.ASCII)
_NVIDIA_SMI_ROW: Final = re.compile(r"^ *(\d+), *(\S+), *(.+), *(?:(\d{1,9})[^,\n]*|\[.*\])$", re.ASCII | re.MULTILINE)


@dataclass(frozen=True, slots=True)
class GpuDevice:
    """A GPU of this machine. `id` selects it in the vendor's runtime, and `nodes` are the paths that only it uses."""

    description: Gpu
    vendor: Literal["nvidia", "amd"]
    id: str
    nodes: tuple[str, ...] = ()


@cache
def detect_gpus(root: Path = Path("/")) -> tuple[GpuDevice, ...]:
    """Return the GPUs that this user may open. The result is cached.

    AMD GPUs count only if there is no NVIDIA card, because next to one they are usually integrated graphics.
    """
    return tuple(_detect_nvidia_gpus(root) or _detect_amd_gpus(root))[:GPUS_MAX]


def list_shared_nodes(root: Path = Path("/")) -> tuple[str, ...]:
    """Return the existing device nodes that a job needs in order to use any GPU."""
    return tuple(str(path) for name in _SHARED_NODES if (path := root / "dev" / name).exists())


def list_graphics_nodes(root: Path = Path("/")) -> tuple[str, ...]:
    """Return the directory with the DRM nodes of all cards, including integrated graphics, if it exists."""
    return (str(path),) if (path := root / "dev/dri").exists() else ()


def find_nvidia_nodes(root: Path = Path("/")) -> dict[int, str]:
    """Return the device nodes of the NVIDIA cards that this user may open, by minor number."""
    matches = ((_NVIDIA_NODE.fullmatch(path.name), path) for path in (root / "dev").glob("nvidia*"))
    return dict(sorted((int(match[1]), str(path)) for match, path in matches if match and _may_open(path)))


def _may_open(path: Path) -> bool:
    return os.access(path, os.R_OK | os.W_OK)


def _detect_nvidia_gpus(root: Path) -> list[GpuDevice]:
    nodes = find_nvidia_nodes(root)
    if not nodes:
        return []
    devices = {minor: GpuDevice(Gpu("NVIDIA GPU"), "nvidia", str(minor), (node,)) for minor, node in nodes.items()}
    minors = _read_nvidia_minors(root)
    for index, uuid, model, memory_mib in _NVIDIA_SMI_ROW.findall(_query_nvidia_smi()):
        minor = minors.get(uuid, int(index))
        if minor in nodes:
            description = Gpu(model[:GPU_MODEL_CHARS_MAX], int(memory_mib or 0) * MIB)
            devices[minor] = GpuDevice(description, "nvidia", uuid, (nodes[minor],))
    return list(devices.values())


def _query_nvidia_smi() -> str:
    """Return one line per card, or "" if nvidia-smi does not work. The cards are usable without it."""
    program = shutil.which("nvidia-smi")
    if program is None:
        return ""
    command = [program, "--query-gpu=index,uuid,name,memory.total", "--format=csv,noheader,nounits"]
    try:
        return subprocess.run(
            command, capture_output=True, text=True, errors="replace", timeout=NVIDIA_SMI_TIMEOUT_S, check=True
        ).stdout
    except (OSError, subprocess.SubprocessError):
        return ""


def _read_nvidia_minors(root: Path) -> dict[str, int]:
    """Map each card's UUID to the number of its device node, which can differ from its index in nvidia-smi."""
    minors: dict[str, int] = {}
    for path in root.glob("proc/driver/nvidia/gpus/*/information"):
        if match := re.search(r"GPU UUID:\s*(\S+).*Device Minor:\s*(\d+)", _read_driver_file(path), re.DOTALL):
            minors[match[1]] = int(match[2])
    return minors


def _detect_amd_gpus(root: Path) -> list[GpuDevice]:
    if not _may_open(root / "dev/kfd"):
        return []
    devices: list[GpuDevice] = []
    for node in sorted(root.glob("sys/class/kfd/kfd/topology/nodes/[0-9]*"), key=lambda path: int(path.name)):
        if _read_property(node / "properties", "simd_count"):  # the other nodes are CPUs
            model = f"AMD {_read_driver_file(node / 'name').strip() or 'GPU'}"[:GPU_MODEL_CHARS_MAX]
            memory = _read_property(node / "mem_banks/0/properties", "size_in_bytes")
            render_node = root / f"dev/dri/renderD{_read_property(node / 'properties', 'drm_render_minor')}"
            if _may_open(render_node):  # ROCm neither uses nor numbers the other cards
                devices.append(GpuDevice(Gpu(model, memory), "amd", str(len(devices)), (str(render_node),)))
    return devices


def _read_property(path: Path, name: str) -> int:
    match = re.search(rf"^{name} (\d{{1,15}})$", _read_driver_file(path), re.MULTILINE)
    return int(match[1]) if match else 0


def _read_driver_file(path: Path) -> str:
    """Return the text of a file in /proc or /sys, or "" if the driver does not provide it to this user."""
    try:
        return path.read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""
