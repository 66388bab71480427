"""`coterie act`: an act-compatible front end to `coterie workflow run`, for `alias act='coterie act'`."""

from collections.abc import Generator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import click

from coterie.cli.act.options import (
    ACT_VERSION,
    FLAGS,
    WORKFLOWS,
    build_options_document,
    list_rc_files,
    normalize_arguments,
    read_rc_options,
)
from coterie_protocols.errors import UserError

EXIT_FAILED: Final = 1
"""The only exit code that act uses for errors."""

EPILOG = """\b
Example:   alias act='coterie act'
           act -l                                   list the jobs and their events
           act                                      run the push workflows locally
           act pull_request -e event.json           another event, with its payload
           act -j test --matrix python:3.12 -s TOKEN

\b
Default options, one per line: ~/.config/act/actrc, ~/.actrc and ./.actrc
"""


class ActCommand(click.Command):
    """A command that parses options like act and uses act's exit codes."""

    def make_context(
        self, info_name: str | None, args: list[str], parent: click.Context | None = None, **extra: Any
    ) -> click.Context:
        """Prepend the options from .actrc files to the command-line arguments. The last selection applies."""
        with _use_act_exit_codes():
            merged: list[str] = []
            for source in (*map(read_rc_options, list_rc_files()), args):
                options = list(normalize_arguments(source))
                replaced = {option.partition("=")[0] for option in options} & {"--job", "--workflows"}
                merged = [option for option in merged if option.partition("=")[0] not in replaced] + options
            return super().make_context(info_name, merged, parent, **extra)

    def invoke(self, ctx: click.Context) -> Any:
        with _use_act_exit_codes():
            return super().invoke(ctx)


@contextmanager
def _use_act_exit_codes() -> Generator[None]:
    try:
        yield
    except click.UsageError as error:
        user_error = UserError(error.format_message().rstrip("."), "see `coterie act --help`")
        user_error.exit_code = EXIT_FAILED
        raise user_error from None
    except UserError as error:
        error.exit_code = EXIT_FAILED
        raise


def _complete(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[str]:
    """Complete an event or job name from the selected workflows."""
    from coterie.cli.act.workflows import read_workflows

    directory, path = context.params.get("directory") or ".", context.params.get("workflows") or WORKFLOWS
    workflows, _ = read_workflows(Path(directory, path), recurse=True)
    names = {
        name for workflow in workflows for name in (workflow.events if parameter.name == "event" else workflow.jobs)
    }
    return sorted(name for name in names if name.startswith(incomplete))


@click.command(
    "act",
    cls=ActCommand,
    epilog=EPILOG,
    params=[
        click.Argument(["event"], required=False, shell_complete=_complete),
        *(flag.build_option(_complete if flag.name == "job" else None) for flag in FLAGS),
    ],
)
@click.pass_context
def act(context: click.Context, /, event: str | None, **options: Any) -> None:
    """Run the workflows for EVENT with act's options, without Docker.

    EVENT defaults to push, or to the only event that the workflows use. Branch and path filters are ignored.

    act's options for images, containers and servers are accepted, and reported as having no effect.
    """
    if _print_info(context, options):
        return
    context.exit(EXIT_FAILED if _run_act(event, Path(options["directory"]).resolve(), options) else 0)


def _print_info(context: click.Context, options: Mapping[str, Any]) -> bool:
    """Handle --version and the other informational options. Return whether one was set."""
    if options["version"]:
        from importlib.metadata import version

        print(f"act version {ACT_VERSION}, emulated by Coterie {version('coterie')}")
    elif options["bug_report"]:
        from coterie.cli.admin.doctor import doctor

        context.invoke(doctor)
    elif options["man_page"]:
        lines = context.get_help().replace("\\", "\\e").splitlines()
        print("\n".join([".TH ACT 1", ".SH COTERIE ACT", ".nf", *(f"\\&{line}" for line in lines)]))
    elif options["list_options"]:
        import json

        print(json.dumps(build_options_document(), ensure_ascii=False))
    else:
        return False
    return True


def _run_act(event: str | None, directory: Path, options: Mapping[str, Any]) -> bool:
    """List, draw, validate or run the workflows. Return whether anything failed. Raise UserError on invalid input."""
    if not (options["validate"] or options["list"] or options["graph"]):
        from coterie.cli.act.run import run_workflows

        return run_workflows(event, directory, options)
    from coterie.cli.act.workflows import (
        choose_default_event,
        find_workflows,
        print_graph,
        print_jobs,
        select_workflows,
    )

    workflows, valid = find_workflows(directory / options["workflows"], not options["no_recurse"])
    listed_event = event or (choose_default_event(workflows, detect=True) if options["detect_event"] else None)
    if not options["validate"]:
        (print_jobs if options["list"] else print_graph)(select_workflows(workflows, listed_event, options["job"]))
    return not valid
