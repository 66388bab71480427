"""The platforms whose programs a container can run on this machine. Job helpers import this module too."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

BUILDER_NAME: Final = "podman"
BINFMT_DIR: Final = Path("/proc/sys/fs/binfmt_misc")
_ARCHITECTURES: Final = {"x86_64": "amd64", "aarch64": "arm64", "i386": "386", "arm": "arm/v7", "armv7l": "arm/v7"}
_SAME_NAMES: Final = ("ppc64le", "riscv64", "s390x", "mips64")


def _to_platform(machine: str) -> str:
    return f"linux/{_ARCHITECTURES.get(machine, machine)}"


NATIVE_PLATFORM: Final = _to_platform(os.uname().machine)


def list_platforms(binfmt_dir: Path = BINFMT_DIR) -> list[str]:
    """Return the native platform, followed by those for which the kernel has an emulator that works in containers."""
    platforms = [NATIVE_PLATFORM]
    for machine in (*_ARCHITECTURES, *_SAME_NAMES):
        with suppress(OSError):
            lines = (binfmt_dir / f"qemu-{machine}").read_text(encoding="utf-8", errors="replace").splitlines()
            # Without the flag F, the kernel looks for the emulator in the container.
            if "enabled" in lines and any(line.startswith("flags:") and "F" in line for line in lines):
                platforms.append(_to_platform(machine))
    return list(dict.fromkeys(platforms))
