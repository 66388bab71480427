"""Tests the strict build of the manual's site, on a small manual with the real configuration."""

import re
from pathlib import Path

import pytest

from support.build_site import CONFIG_NAME, ROOT, build

pytestmark = pytest.mark.slow


def write_manual(root: Path, nav: list[str], **pages: str) -> None:
    config = re.sub(r"(?ms)^nav = \[.*?^\]", f"nav = {nav}", (ROOT / CONFIG_NAME).read_text())
    (root / CONFIG_NAME).write_text(config)
    (root / "docs").mkdir()
    for name, text in pages.items():
        (root / "docs" / f"{name}.md").write_text(text)


def test_site_has_the_anchors_of_a_forge_and_loads_nothing_from_other_hosts(tmp_path: Path) -> None:
    page = "# Home\n\n## `coterie.p2p`, `job_env` & `--dry-run`\n\n[Link](#coteriep2p-job_env----dry-run)\n"
    write_manual(tmp_path, ["index.md"], index=page)
    assert build(tmp_path) == []
    html = (tmp_path / ".site/index.html").read_text()
    assert re.findall(r"<(?:link|script|img)[^>]*(?:href|src)=\"(?:https?:)?//[^>]*>", html) == []


def test_build_reports_broken_links_and_an_incomplete_navigation(tmp_path: Path) -> None:
    page = "# Home\n\n## A\n\n## A\n\n[1](#absent) [2](#a_1) [3](../.zensical.toml) ![4](absent.png) `[5](code)`\n"
    write_manual(tmp_path, ["index.md", "deleted.md"], index=page, unlisted="# Unlisted\n")
    report, *problems = build(tmp_path)
    assert "anchor does not exist" in report
    assert problems == [
        "unlisted.md is missing from `nav` in .zensical.toml",
        "deleted.md is listed in .zensical.toml, but does not exist",
        "index.md links to #a_1, which a forge numbers differently: make that heading unique",
        "index.md links to ../.zensical.toml, which is not a file in docs/",
        "index.md links to absent.png, which is not a file in docs/",
    ]
