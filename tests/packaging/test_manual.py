"""Tests that the examples, paths and commands in the README and the manual are valid. `make docs` checks its links."""

import re
import subprocess
import sys
from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path

import click
import pytest

from coterie.cli.admin.config import config
from coterie.cli.admin.config_set import set_, unset
from coterie.cli.main import coterie
from coterie_protocols.errors import UserError
from support.build_site import list_links

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = {
    found.group(1): found.group(0).removeprefix("```python\n").removesuffix("```")
    for found in re.finditer(r"```python\n# (\S+\.py)\n.*?```", (ROOT / "docs/guides/python.md").read_text(), re.DOTALL)
}
PRINTED = {
    "etl.py": ["2026-11-21: 52"],
    "durable.py": ["completed {'fetch': [3, 1, 4], 'process': 8}"],
}
RUN_S_MAX = 120.0
FENCED_BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```", re.DOTALL | re.MULTILINE)
COMMAND = re.compile(r"(?:^|[&|;] |\$ |\$\(|sudo )(?:\w+=\S* )*(?:\S*/bin/)?coterie ([^`#&|;<>)]+)")


def test_every_example_has_an_expected_output() -> None:
    assert set(EXAMPLES) == set(PRINTED)


@pytest.mark.slow
@pytest.mark.parametrize("name", PRINTED)
def test_example_prints_the_documented_output_on_every_run(name: str, tmp_path: Path) -> None:
    (tmp_path / name).write_text(EXAMPLES[name])
    for _ in range(2):
        ran = subprocess.run(
            [sys.executable, name], cwd=tmp_path, capture_output=True, text=True, timeout=RUN_S_MAX, check=False
        )
        assert ran.stderr == ""
        assert ran.stdout.splitlines() == PRINTED[name]


@pytest.mark.slow
def test_the_examples_are_typed(tmp_path: Path) -> None:
    for name, text in EXAMPLES.items():
        (tmp_path / name).write_text(text)
    checked = subprocess.run(
        [sys.executable, "-m", "mypy", *(tmp_path / name for name in EXAMPLES)],
        cwd=ROOT,  # shares the cache with the mypy run of `make test`
        capture_output=True,
        text=True,
        timeout=RUN_S_MAX * 3,
        check=False,
    )
    assert checked.stdout.splitlines()[-1].startswith("Success"), checked.stdout + checked.stderr


def test_links_in_the_readme_resolve():
    def anchors(page: Path) -> set[str]:
        headings = re.findall(r"^#+ (.+)", page.read_text(), re.MULTILINE)
        return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}

    links = [(ROOT / (path or "README.md"), anchor) for path, anchor in list_links(ROOT / "README.md")]
    assert links
    assert [path for path, _ in links if not path.exists()] == []
    assert [(path, anchor) for path, anchor in links if anchor and anchor not in anchors(path)] == []


def test_the_first_screen_of_the_readme_has_the_demo_the_tests_and_a_command():
    screen = "\n".join((ROOT / "README.md").read_text().splitlines()[:25])
    assert re.search(r"scraping.*^make demo .*^make test .*coterie exec --each", screen, re.MULTILINE | re.DOTALL)


def test_only_the_changelog_names_unsupported_releases():
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    naming = [page.name for page in pages if re.search(r"(?<![\d.])0\.[1-6]\.0\b", page.read_text())]
    assert naming == ["changelog.md"]


def test_the_readme_moves_a_repository_in_five_commands_and_says_that_github_is_untested():
    section = (ROOT / "README.md").read_text().partition("## Move CI from GitHub\n")[2].partition("\n## ")[0]
    path, move, _ = section.partition("coterie repository migrate --move")
    commands = re.findall(r"(?:^|&& |`)(?:coterie|gh|git) ", path + move, re.MULTILINE)
    assert move
    assert len(commands) <= 5
    assert re.search(r"GitHub\s+itself\s+is\s+\[?untested", section)


@pytest.mark.slow
def test_paths_in_the_manual_exist():
    """A path may be relative to the root or to any of its parent directories, such as `app.py` in `app/`."""
    tops = ("config", "daemon", "docs", "protocols", "systemd", "tests")
    paths = [path.relative_to(ROOT).parts for top in tops for path in (ROOT / top, *(ROOT / top).rglob("*"))]
    known = {"/".join(parts[start:]) for parts in paths for start in range(len(parts))}
    a_path = re.compile(rf"`((?:\w+/)*\w+\.py|(?:\w+/)+|(?:{'|'.join(tops)})/[\w./-]+)`")
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    named = [(page.name, name) for page in pages for name in a_path.findall(page.read_text())]
    assert named
    not_there_yet = {"cli/NAME.py", "dist/", "scrape.py", "crawl.py", "count.py", "sizes.py"}
    assert [(page, name) for page, name in named if name.rstrip("/") not in known and name not in not_there_yet] == []


def test_modules_and_methods_that_the_map_names_exist():
    page = (ROOT / "docs/architecture.md").read_text()
    sources = {path: path.read_text() for top in ("daemon", "protocols") for path in (ROOT / top).rglob("*.py")}
    modules = {"/".join(path.with_suffix("").parts[-2:]) for path in sources}
    packages = {"/".join(path.parent.parts[-2:]) for path in sources}
    pictures = "".join(re.findall(r"```\n(.*?)```", page, re.DOTALL))
    named = set(re.findall(r"(?<!\S)[a-z_]+/[a-z_]+(?!\S)", pictures))
    assert named
    assert named - modules - packages == set()
    methods = re.findall(r"`([A-Z]\w+)\.(\w+)`", page)
    assert methods
    code = "".join(sources.values())
    assert [name for name in methods if f"class {name[0]}" not in code or f"def {name[1]}(" not in code] == []


def command_of(words: list[str]) -> tuple[click.Command, list[str]]:
    """The command that the words name, and its arguments. Raises UsageError where there is none."""
    command, context = coterie, click.Context(coterie)
    while isinstance(command, click.Group) and words and not words[0].startswith("-"):
        name, command, words = command.resolve_command(context, words)
        context = click.Context(command, info_name=name, parent=context)
    if command is config and words[:1] in (["set"], ["unset"]):
        return {"set": set_, "unset": unset}[words[0]], words[1:]
    return command, words


def find_commands(page: str) -> Iterator[str]:
    """Yield the words after `coterie` in each command of a page's code spans, shell blocks and indented lines."""
    prose = FENCED_BLOCK.sub("", page)
    lines = [*re.findall(r"`([^`]+)`", prose.replace("\n", " ")), *re.findall(r"^ {4,}(.+)", prose, re.MULTILINE)]
    for language, block in FENCED_BLOCK.findall(page):
        block = block.replace("\\\n", " ")
        prompted = re.findall(r"^ *[\w-]*\$ (.+)", block, re.MULTILINE)
        lines += prompted or (block.splitlines() if language in ("", "sh", "bash", "shell") else [])
    for line in lines:
        yield from COMMAND.findall(re.sub(r"'[^']*'|\"(?!\$\()[^\"]*\"", "TEXT", line.strip()))


def test_commands_are_found_in_spans_blocks_and_prompts():
    page = (
        "Run `coterie up\n-d`, not `coterie: 1`.\n\n"
        "```sh\ngit push && coterie watch  # a comment\nA=1 sudo .venv/bin/coterie down \\\n--json | jq -r .\n```\n\n"
        "1. Then:\n\n    ```console\n    desk$ coterie invite\n    coterie created\n    $ coterie run '-x y'\n    ```\n"
    )
    found = [" ".join(line.split()) for line in find_commands(page)]
    assert found == ["up -d", "watch", "down --json", "invite", "run TEXT"]


def test_commands_and_options_that_the_manual_names_exist():
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    commands = [(page.name, line) for page in pages for line in find_commands(page.read_text())]
    assert len(commands) > 100
    problems = []
    for page, line in commands:
        if line.split() == ["help", "--all"]:  # resolving it prints the help and exits
            continue
        try:
            command, arguments = command_of(line.split())
        except (click.UsageError, UserError) as error:
            problems.append(f"{page}: coterie {line}: {error}")
            continue
        known = {option for parameter in command.params for option in (*parameter.opts, *parameter.secondary_opts)}
        options = {word.partition("=")[0] for word in takewhile("--".__ne__, arguments) if word.startswith("-")}
        if unknown := options - {*known, "-", "--help", "--version"}:
            problems.append(f"{page}: coterie {line}: unknown options {sorted(unknown)}")
    assert problems == []
