"""Builds the manual's site with Zensical in strict mode: `make docs`.

Zensical rejects broken links to pages and anchors. This adds the checks that it lacks.
"""

import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CONFIG_NAME = ".zensical.toml"
_CODE = re.compile(r"^ *```.*?^ *```|`[^`]*`", re.DOTALL | re.MULTILINE)
_COLOR = re.compile(r"\x1b\[[\d;]*m")


def list_pages(entry: object) -> list[str]:
    """Return the paths in a part of the navigation."""
    if isinstance(entry, str):
        return [entry]
    return [page for child in (entry.values() if isinstance(entry, dict) else entry) for page in list_pages(child)]


def list_links(page: Path) -> list[tuple[str, str]]:
    """Return the path and the anchor of each relative link and image."""
    return re.findall(r"\]\((?!\w+:)([^)#]*)#?([^)]*)\)", _CODE.sub("", page.read_text()))


def find_problems(root: Path) -> Iterator[str]:
    docs = root.resolve() / "docs"
    listed = set(list_pages(tomllib.loads((root / CONFIG_NAME).read_text())["project"]["nav"]))
    pages = {str(path.relative_to(docs)) for path in docs.rglob("*.md")}
    yield from (f"{page} is missing from `nav` in {CONFIG_NAME}" for page in sorted(pages - listed))
    yield from (f"{page} is listed in {CONFIG_NAME}, but does not exist" for page in sorted(listed - pages))
    for page in sorted(pages):
        for path, anchor in list_links(docs / page):
            target = ((docs / page).parent / path).resolve()
            if path and not (target.is_file() and target.is_relative_to(docs)):
                yield f"{page} links to {path}, which is not a file in docs/"
            if re.search(r"_\d+$", anchor):
                yield f"{page} links to #{anchor}, which a forge numbers differently: make that heading unique"


def build(root: Path) -> list[str]:
    """Build the site, and return its problems."""
    command = [sys.executable, "-m", "zensical", "build", "--config-file", CONFIG_NAME, "--clean", "--strict"]
    built = subprocess.run(command, cwd=root, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    report = _COLOR.sub("", built.stdout)
    if "Aborted because --strict" in report:
        report = report.partition("Traceback (most recent call last)")[0]
    return [*([report.rstrip()] if built.returncode else []), *find_problems(root)]


if __name__ == "__main__":
    sys.exit("\n".join(build(ROOT)) or None)
