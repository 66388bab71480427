"""Generates docs/reference/security-tests.md from tests/security_promises.yaml, and fails if a test is missing."""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

import yaml

from support.reference_pages import REFERENCE, ROOT, format_page, wrap

TARGET = REFERENCE / "security-tests.md"
PROMISES = ROOT / "tests/security_promises.yaml"
INTRODUCTION = """\
This page lists each security promise, and the tests that check it. [Security](../concepts/security.md) describes the
threat model and the known risks. A *machine* is a member of the coterie unless the promise says otherwise, and `bwrap`
and `landlock` name the [isolation levels](../concepts/isolation.md) at which a promise holds. Some promises require
every machine to run a [current release](../operation/upgrading.md).

To run a test, use `.venv/bin/pytest -m "" FILE -k NAME`."""


def generate() -> str:
    files = index_tests()
    blocks = [INTRODUCTION]
    for section in yaml.safe_load(PROMISES.read_text()):
        blocks += [f"## {section['subject']}", wrap(section.get("note", ""))]
        for entry in section["promises"]:
            blocks += [wrap(entry["promise"]), "\n".join(list_tests(entry["tests"], files))]
    return format_page("Security promises and their tests", "tests/security_promises.yaml", blocks)


def index_tests() -> dict[str, list[str]]:
    """Return the files that define each test. The path of a file stands for all of its tests."""
    files = defaultdict(list)
    for path in sorted((ROOT / "tests").rglob("test_*.py")):
        file = str(path.relative_to(ROOT))
        for name in {file, *re.findall(r"(?m)^ *(?:async )?def (test_\w+)\(", path.read_text())}:
            files[name].append(file)
    return dict(files)


def list_tests(names: Sequence[str], files: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """Yield a list item for each file that has some of the tests."""
    if missing := [name for name in names if name not in files]:
        raise LookupError(f"{PROMISES.name} names tests that do not exist: {', '.join(missing)}")
    for file in dict.fromkeys(file for name in names for file in files[name]):
        tests = ", ".join("all tests" if name == file else f"`{name}`" for name in names if file in files[name])
        yield wrap(f"`{file}`: {tests}", "- ")


if __name__ == "__main__":
    TARGET.write_text(generate())
