"""`coterie workflow tags`, and the warning of `submit` for workflows that are tagged for GitHub."""

import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import click

from coterie.cli.options import WorkflowPath, json_option
from coterie.cli.render.output import paint, print_json, print_table, say
from coterie.system.given_file import workflow_content
from coterie_protocols.errors import InvalidWorkflow, UserError
from coterie_protocols.workflow.diagnostics import problem_line
from coterie_protocols.workflow.model import Position, Problem
from coterie_protocols.workflow.tags import BROKEN, TAGS, Route, WorkflowTags, read_tags_untrusted, tags_to_json

FOLDERS: Final = (".github/workflows", ".gitea/workflows", ".forgejo/workflows")
ROUTES: Final[dict[Route, str]] = {"p2p": "peer to peer", "github": "on GitHub", "either": "either"}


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
    """Say which workflows run peer to peer, which on GitHub, and why.

    Tags stand in the `name` of a workflow or job, in `runs-on`, in `env` as WORKFLOW_TAGS or P2P_TAGS, and in comments
    like `# P2P: p2p-only, web-scraping`. Of a folder its .github/workflows are read, or else its own YAML files.

    Broken files are told beside the others, with exit code 65 in the end. Nothing is run; no daemon is needed.
    """
    files = [file for path in paths or (Path(),) for file in _files(path)]
    found = {file: _read(file) for file in dict.fromkeys(files)}
    if as_json:
        print_json(
            {
                "schema": "coterie.tags/1",
                "files": [{"file": str(file)} | tags_to_json(its) for file, its in found.items()],
            }
        )
    else:
        _print(found)
    broken = any(problem.severity == "error" for its in found.values() for problem in its.problems)
    context.exit(InvalidWorkflow.exit_code if broken else 0)


def _files(path: Path) -> Iterator[Path]:
    """The workflow files that a path stands for. Raises UserError for a folder that has none."""
    if not path.is_dir():
        yield path
        return
    folders = [path / name for name in FOLDERS if (path / name).is_dir()] or [path]
    files = [file for folder in folders for file in sorted(folder.iterdir()) if file.suffix in (".yml", ".yaml")]
    if not files:
        raise UserError(f"{path} has no workflow files", f"they belong into {path / FOLDERS[0]}")
    yield from files


def _read(file: Path) -> WorkflowTags:
    """The tags of a file; one that cannot be read has that as its problem."""
    try:
        return read_tags_untrusted(workflow_content(file))
    except UserError as error:
        return WorkflowTags(why=BROKEN, problems=(Problem(error.message.removeprefix(f"{file}: "), Position(1, 1)),))


def _print(found: dict[Path, WorkflowTags]) -> None:
    rows = [
        [
            str(file),
            "nowhere" if its.why == BROKEN else ROUTES[its.route],
            ", ".join(f"{tag.name} (line {tag.line})" for tag in its.tags),
            its.why,
        ]
        for file, its in found.items()
    ]
    print_table(["file", "runs", "tags", "why"], rows, spare=["tags"])
    for file, its in found.items():
        for problem in its.warnings():
            say(problem_line(str(file), problem))


def warn_of_github_tags(file: Path) -> None:
    """Says that a workflow is tagged for GitHub, which keeps nobody from running it here."""
    content = workflow_content(file)
    meant = [tag for tag, route in TAGS.items() if route == "github" and tag.encode() in content.lower()]
    if not meant:
        return
    for tag in read_tags_untrusted(content).tags:
        if tag.name in meant:
            at = f"{file}:{tag.line}"
            say(f"{paint('warning:', 'yellow', sys.stderr)} {at}: it is tagged `{tag.name}`, which belongs on GitHub")
