"""Reads the settings with which `pip install` would find packages. Asking pip would take half a second."""

import configparser
import os
import sys
from pathlib import Path
from typing import Final

from coterie_protocols.errors import UserError

INDEX: Final = "index-url"
EXTRA_INDEXES: Final = "extra-index-url"
LINKS: Final = "find-links"
NO_INDEX: Final = "no-index"
TRUSTED_HOSTS: Final = "trusted-host"
LOCATIONS: Final = (INDEX, EXTRA_INDEXES, LINKS)

Settings = dict[str, list[str]]
"""The words of each value, by the name of pip's option."""


def name_variable(option: str) -> str:
    return "PIP_" + option.upper().replace("-", "_")


def read_pip_settings(environment: Path | None = None) -> Settings:
    """`environment` is the virtual environment in which pip would run. Raise UserError."""
    sections: dict[str, dict[str, str]] = {"global": {}, "install": {}}
    for path in _list_files(environment):
        parser = configparser.RawConfigParser(strict=False)
        try:
            parser.read(path, "utf-8-sig")
        except (configparser.Error, UnicodeDecodeError):  # its message could quote a login
            raise UserError(f"{path} is not a valid configuration of pip", "check it with: pip config list") from None
        for section in filter(parser.has_section, sections):
            sections[section] |= {key.replace("_", "-").lstrip("-"): text for key, text in parser.items(section)}
    variables = {key[4:].lower().replace("_", "-"): text for key, text in os.environ.items() if key.startswith("PIP_")}
    return {key: text.split() for part in (*sections.values(), variables) for key, text in part.items() if text}


def _list_files(environment: Path | None) -> list[Path]:
    """A later file overrides an earlier one."""
    chosen = os.environ.get("PIP_CONFIG_FILE", "")
    if chosen == os.devnull:
        return []
    system = [Path(top, "pip") for top in (os.environ.get("XDG_CONFIG_DIRS") or "/etc/xdg").split(":")] + [Path("/etc")]
    user = [Path.home() / ".pip", Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config", "pip")]
    if sys.platform == "darwin":
        system.append(Path("/Library/Application Support/pip"))
        user.append(Path.home() / "Library/Application Support/pip")
    directories = [*system, *([] if os.path.exists(chosen) else user), *filter(None, [environment])]
    return [directory / "pip.conf" for directory in directories] + ([Path(chosen)] if chosen else [])
