"""Locates the files of the repository's `systemd/` directory."""

from pathlib import Path
from typing import Final

PACKAGED_UNITS_DIR: Final = Path("coterie/app/install/units")
"""Where the wheel puts the files, relative to site-packages (see pyproject.toml)."""


def find_units_dir() -> Path:
    """Return the packaged copy of `systemd/`, or the directory itself in an editable installation."""
    import_root = Path(__file__).resolve().parents[3]
    packaged = import_root / PACKAGED_UNITS_DIR
    return packaged if packaged.is_dir() else import_root.parent / "systemd"
