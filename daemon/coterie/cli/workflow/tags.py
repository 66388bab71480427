"""`coterie workflow tags`, and the warning that `submit` prints for workflows tagged for GitHub."""

import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import click

from coterie.cli.options import WorkflowPath, json_option
from coterie.cli.render.output import colorize, print_json, print_message, print_table
from coterie.system.input_files import read_workflow_bytes
from coterie_protocols.dialects import WORKFLOW_DIRS
from coterie_protocols.errors import InvalidWorkflow, UserError
from coterie_protocols.workflow.diagnostics import format_problem
from coterie_protocols.workflow.model import Position, Problem
from coterie_protocols.workflow.syntax.tags import (
    INVALID_WORKFLOW_REASON,
    TAGS,
    Route,
    WorkflowTags,
    read_tags_untrusted,
    tags_to_json,
)

ROUTE_LABELS: Final[dict[Route, str]] = {"p2p": "peer to peer", "github": "on GitHub", "either": "either"}


@click.command(
    "tags",
    epilog="""\b
Example:   coterie workflow tags .github/workflows/scrape.yml
           coterie workflow tags ~/src/app --json | jq '.files[] | select(.route == "p2p") | .file'""",
)
@json_option
@click.argument("paths", type=WorkflowPath(), nargs=-1, metavar="[FILE|DIR]...")
@click.pass_context
def tags(context: click.Context, as_json: bool, paths: Sequence[Path]) -> None:
    """Show which workflows run peer to peer, which on GitHub, and why.

    Tags are read from a workflow's or job's `name`, from `runs-on`, from WORKFLOW_TAGS or P2P_TAGS in `env`, and from
    comments like `# P2P: p2p-only, web-scraping`. For a directory, reads its .github/workflows, or else its own YAML
    files.

    Invalid files are listed with the others and cause exit code 65. Runs nothing and does not need a daemon.
    """
    files = [file for path in paths or (Path(),) for file in _expand_path(path)]
    tags_by_file = {file: _read_tags(file) for file in dict.fromkeys(files)}
    if as_json:
        print_json(
            {
                "schema": "coterie.tags/1",
                "files": [{"file": str(file)} | tags_to_json(file_tags) for file, file_tags in tags_by_file.items()],
            }
        )
    else:
        _print_tags(tags_by_file)
    broken = any(problem.severity == "error" for file_tags in tags_by_file.values() for problem in file_tags.problems)
    context.exit(InvalidWorkflow.exit_code if broken else 0)


def _expand_path(path: Path) -> Iterator[Path]:
    """Yield the workflow files at a path. Raise UserError for a directory that has none."""
    if not path.is_dir():
        yield path
        return
    directories = [path / name for name in WORKFLOW_DIRS if (path / name).is_dir()] or [path]
    files = [
        file for directory in directories for file in sorted(directory.iterdir()) if file.suffix in (".yml", ".yaml")
    ]
    if not files:
        raise UserError(f"{path} has no workflow files", f"workflows belong in {path / WORKFLOW_DIRS[0]}")
    yield from files


def _read_tags(file: Path) -> WorkflowTags:
    """Read a file's tags. A read error is returned as a problem instead of being raised."""
    try:
        return read_tags_untrusted(read_workflow_bytes(file))
    except UserError as error:
        return WorkflowTags(
            why=INVALID_WORKFLOW_REASON, problems=(Problem(error.message.removeprefix(f"{file}: "), Position(1, 1)),)
        )


def _print_tags(tags_by_file: dict[Path, WorkflowTags]) -> None:
    rows = [
        [
            str(file),
            "nowhere" if file_tags.why == INVALID_WORKFLOW_REASON else ROUTE_LABELS[file_tags.route],
            ", ".join(f"{tag.name} (line {tag.line})" for tag in file_tags.tags),
            file_tags.why,
        ]
        for file, file_tags in tags_by_file.items()
    ]
    print_table(["file", "runs", "tags", "reason"], rows, spare=["tags"])
    for file, file_tags in tags_by_file.items():
        for problem in file_tags.collect_warnings():
            print_message(format_problem(str(file), problem))


def warn_github_tags(file: Path) -> None:
    """Warn if a workflow is tagged for GitHub. It can still be run on the coterie."""
    content = read_workflow_bytes(file)
    github_tags = [tag for tag, route in TAGS.items() if route == "github" and tag.encode() in content.lower()]
    if not github_tags:
        return
    for tag in read_tags_untrusted(content).tags:
        if tag.name in github_tags:
            location = f"{file}:{tag.line}"
            print_message(
                f"{colorize('warning:', 'yellow', sys.stderr)} {location}: the tag `{tag.name}` marks it as GitHub-only"
            )
