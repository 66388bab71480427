"""`coterie act`: act's command line, for `alias act='coterie act'`. It asks for what `coterie workflow run` does."""

from collections.abc import Generator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import click

from coterie.cli.act.options import ACT_VERSION, FLAGS, WORKFLOWS, options_document, rc_files, rc_options, written_out
from coterie_protocols.errors import UserError

EXIT_FAILED: Final = 1
"""act knows no other code for what went wrong."""

EPILOG = """\b
Example:   alias act='coterie act'
           act -l                                   the jobs, and what starts them
           act                                      what a push starts, here and now
           act pull_request -e event.json           another event, with its payload
           act -j test --matrix python:3.12 -s TOKEN

\b
More options, one a line: ~/.config/act/actrc, ~/.actrc and ./.actrc
"""


class ActCommand(click.Command):
    """A command that reads its options as act does, and ends with its exit codes."""

    def make_context(
        self, info_name: str | None, args: list[str], parent: click.Context | None = None, **extra: Any
    ) -> click.Context:
        """Puts the options of .actrc files before those that were typed."""
        with _codes_of_act():
            kept = [option for path in rc_files() for option in rc_options(path)]
            return super().make_context(info_name, list(written_out([*kept, *args])), parent, **extra)

    def invoke(self, ctx: click.Context) -> Any:
        """Runs it."""
        with _codes_of_act():
            return super().invoke(ctx)


@contextmanager
def _codes_of_act() -> Generator[None]:
    try:
        yield
    except click.UsageError as error:
        refused = UserError(error.format_message().rstrip("."), "see `coterie act --help`")
        refused.exit_code = EXIT_FAILED
        raise refused from None
    except UserError as error:
        error.exit_code = EXIT_FAILED
        raise


def _complete(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[str]:
    """The events, or the jobs, of the workflows that are meant."""
    from coterie.cli.act.workflows import read_workflows

    folder, path = context.params.get("directory") or ".", context.params.get("workflows") or WORKFLOWS
    found, _ = read_workflows(Path(folder, path), recurse=True)
    names = {name for each in found for name in (each.events if parameter.name == "event" else each.jobs)}
    return sorted(name for name in names if name.startswith(incomplete))


@click.command(
    "act",
    cls=ActCommand,
    epilog=EPILOG,
    params=[
        click.Argument(["event"], required=False, shell_complete=_complete),
        *(flag.option(_complete if flag.name == "job" else None) for flag in FLAGS),
    ],
)
@click.pass_context
def act(context: click.Context, /, event: str | None, **options: Any) -> None:
    """Run the workflows that EVENT starts, with the options of act, but without Docker.

    EVENT is push, or the only event that the workflows here listen to. Branch and path filters do not count.

    act's options about images, containers and servers are accepted, and named as without effect.
    """
    if _tell(context, options):
        return
    context.exit(EXIT_FAILED if _act(event, Path(options["directory"]).resolve(), options) else 0)


def _tell(context: click.Context, options: Mapping[str, Any]) -> bool:
    """Answers what needs no workflows."""
    if options["version"]:
        from importlib.metadata import version

        print(f"act version {ACT_VERSION}, as Coterie {version('coterie')} takes it")
    elif options["bug_report"]:
        from coterie.cli.admin.doctor import doctor

        context.invoke(doctor)
    elif options["man_page"]:
        lines = context.get_help().replace("\\", "\\e").splitlines()
        print("\n".join([".TH ACT 1", ".SH COTERIE ACT", ".nf", *(f"\\&{line}" for line in lines)]))
    elif options["list_options"]:
        import json

        print(json.dumps(options_document(), ensure_ascii=False))
    else:
        return False
    return True


def _act(event: str | None, folder: Path, options: Mapping[str, Any]) -> bool:
    """Lists, draws, checks or runs the workflows; tells whether something failed. Raises UserError."""
    if not (options["validate"] or options["list"] or options["graph"]):
        from coterie.cli.act.run import run_workflows

        return run_workflows(event, folder, options)
    from coterie.cli.act.workflows import find_workflows, meant, print_graph, print_jobs, usual_event

    found, valid = find_workflows(folder / options["workflows"], not options["no_recurse"])
    listed = event or (usual_event(found, detect=True) if options["detect_event"] else None)
    if not options["validate"]:
        (print_jobs if options["list"] else print_graph)(meant(found, listed, options["job"]))
    return not valid
