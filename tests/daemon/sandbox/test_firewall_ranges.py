"""Tests that the manual lists exactly the address ranges that the firewall blocks."""

import re
from pathlib import Path

from coterie.sandbox.network.firewall import _NOT_PUBLIC

PAGE = Path(__file__).resolve().parents[3] / "docs/concepts/isolation.md"


def test_the_manual_lists_the_blocked_ranges() -> None:
    rows = re.findall(r"^\| IPv[46] ranges .*", PAGE.read_text(), re.MULTILINE)
    assert sorted(re.findall(r"`(.*?)`", "".join(rows))) == sorted(_NOT_PUBLIC)
