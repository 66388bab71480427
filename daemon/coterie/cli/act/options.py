"""The command line of `coterie act`: the options of act 0.2.89, its ways to write them, and those in .actrc files.

Source: github.com/nektos/act, cmd/root.go, and what `act --list-options` prints; github.com/spf13/pflag, which reads
its command line.
"""

import os
import platform
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Literal

import click

ACT_VERSION: Final = "0.2.89"
WORKFLOWS: Final = "./.github/workflows/"
Complete = Callable[[click.Context, click.Parameter, str], list[str]]
Kind = Literal["bool", "string", "stringArray", "int", "uint16"]
"""The types of options, as `--list-options` names them."""
RC_NAME: Final = ".actrc"
RC_BYTES_MAX: Final = 1024 * 1024
_VARIABLE: Final = re.compile(r"\$(?:\{([^}]*)\}|([A-Za-z_][A-Za-z0-9_]*|[0-9*#$@!?-]))")


@dataclass(frozen=True, slots=True)
class Flag:
    """An option. `idle` ones change nothing here: they are about images, containers and act's own servers. What those
    with `always` ask for is so in any case."""

    name: str
    help: str
    kind: Kind = "string"
    short: str = ""
    default: str = ""
    idle: bool = False
    always: bool = False

    @property
    def key(self) -> str:
        """The name of the option's parameter."""
        return self.name.replace("-", "_")

    def option(self, complete: Complete | None = None) -> click.Option:
        """The option as click knows it. A bool has a value, as in --bind=false: `written_out` sees to it."""
        names = [f"--{self.name}", self.key, *([f"-{self.short}"] if self.short else [])]
        about = f"{self.help}  [default: {self.default}]" if self.default else self.help
        if self.kind == "bool":
            return click.Option(
                names,
                type=bool,
                default=self.default == "true",
                metavar="",
                help=self.help,
                hidden=self.idle or self.always,
            )
        return click.Option(
            names,
            type=int if self.kind in ("int", "uint16") else str,
            multiple=self.kind == "stringArray",
            default=self.default or None,
            metavar=_METAVARS.get(self.name),
            help=about,
            hidden=self.idle or self.always,
            shell_complete=complete,
        )


_METAVARS: Final[Mapping[str, str]] = {
    "secret": "NAME[=VALUE]",
    "var": "NAME[=VALUE]",
    "env": "NAME[=VALUE]",
    "input": "NAME=VALUE",
    "matrix": "KEY:VALUE",
    "platform": "LABEL=IMAGE",
    "local-repository": "OWNER/REPO@REF=DIR",
    "job": "JOB",
    "workflows": "PATH",
    "directory": "DIR",
    "eventpath": "FILE",
    "artifact-server-path": "DIR",
    **dict.fromkeys(("secret-file", "var-file", "env-file", "input-file"), "FILE"),
}

_NO_IMAGES: Final = "Jobs run on this machine, not in images."
_NO_SERVERS: Final = "Artifacts and caches need no server."

FLAGS: Final = (
    Flag("list", "List the jobs, run none.", "bool", "l"),
    Flag("graph", "Draw what needs what, run nothing.", "bool", "g"),
    Flag("dryrun", "Say what would run, and why not; run nothing.", "bool", "n"),
    Flag("validate", "Check the workflows, run nothing.", "bool"),
    Flag("workflows", "A workflow, or a folder of them.", short="W", default=WORKFLOWS),
    Flag("no-recurse", "Leave out the workflows of folders in that folder.", "bool"),
    Flag("directory", "The source tree.", short="C", default="."),
    Flag("job", "Only this job and what it needs, whatever the event.", short="j"),
    Flag("matrix", "Only jobs with this value of their matrix; may repeat.", "stringArray"),
    Flag("detect-event", "Without EVENT, take the first by name that a workflow listens to.", "bool"),
    Flag("eventpath", "The event's payload as JSON.", short="e"),
    Flag("input", "An input of the workflow; may repeat.", "stringArray"),
    Flag("input-file", "More inputs.", default=".input"),
    Flag(
        "secret",
        "A secret. NAME alone takes its value from the environment, or asks; other users here can see a typed VALUE.",
        "stringArray",
        "s",
    ),
    Flag("secret-file", "More secrets.", default=".secrets"),
    Flag("var", "A variable of the `vars` context; may repeat.", "stringArray"),
    Flag("var-file", "More of them.", default=".vars"),
    Flag("env", "A variable for every step; may repeat.", "stringArray"),
    Flag("env-file", "More of them.", default=".env"),
    Flag("actor", "Who started it.", short="a", default="nektos/act"),
    Flag("defaultbranch", "The default branch, in github.event."),
    Flag("platform", "Run jobs with this label of runs-on here; the image has no effect.", "stringArray", "P"),
    Flag("local-repository", "A folder that stands for an action's repository; may repeat.", "stringArray"),
    Flag("artifact-server-path", "Where to unpack what the jobs upload."),
    Flag("concurrent-jobs", "Jobs at a time; 0: one a CPU.", "int", default="0"),
    Flag("watch", "Run again whenever a file of the source tree changes.", "bool", "w"),
    Flag("quiet", "Show the output of failed steps alone.", "bool", "q"),
    Flag("verbose", "Show also what each step was given, and skipped steps.", "bool", "v"),
    Flag("json", "Print the log as JSON, an object a line.", "bool"),
    Flag("bug-report", "Check this machine, as `coterie doctor`.", "bool"),
    Flag("list-options", "Print the options as JSON.", "bool"),
    Flag("man-page", "Print this help as a manual page.", "bool"),
    Flag("version", "Print the version.", "bool"),
    Flag("bind", "Begin each job with a copy of the source tree, without a checkout.", "bool", "b"),
    Flag("remote-name", "The git remote that names the repository.", default="origin"),
    Flag("strict", "Workflows are always checked by GitHub's schema.", "bool", always=True),
    Flag("action-offline-mode", "What was fetched once is never fetched again.", "bool", always=True),
    Flag("log-prefix-job-id", "Lines always begin with the job's id.", "bool", always=True),
    Flag("insecure-secrets", "Secrets are never shown.", "bool", idle=True),
    Flag("no-skip-checkout", "actions/checkout gives the source tree as it lies.", "bool", idle=True),
    Flag("use-gitignore", "What git ignores stays out of the jobs.", "bool", default="true", idle=True),
    Flag("action-cache-path", "Use the setting action_cache.", idle=True),
    Flag("github-instance", "Use the setting action_url.", idle=True),
    Flag("replace-ghe-action-with-github-com", "Use --local-repository.", "stringArray", idle=True),
    Flag("replace-ghe-action-token-with-github-com", "Use --local-repository.", idle=True),
    Flag("container-architecture", _NO_IMAGES, idle=True),
    Flag("container-cap-add", _NO_IMAGES, "stringArray", idle=True),
    Flag("container-cap-drop", _NO_IMAGES, "stringArray", idle=True),
    Flag("container-daemon-socket", _NO_IMAGES, idle=True),
    Flag("container-options", _NO_IMAGES, idle=True),
    Flag("network", _NO_IMAGES, idle=True),
    Flag("privileged", _NO_IMAGES, "bool", idle=True),
    Flag("pull", _NO_IMAGES, "bool", "p", "true", idle=True),
    Flag("rebuild", _NO_IMAGES, "bool", default="true", idle=True),
    Flag("reuse", _NO_IMAGES, "bool", "r", idle=True),
    Flag("rm", _NO_IMAGES, "bool", idle=True),
    Flag("userns", _NO_IMAGES, idle=True),
    Flag("artifact-server-addr", _NO_SERVERS, idle=True),
    Flag("artifact-server-port", _NO_SERVERS, idle=True),
    Flag("cache-server-addr", _NO_SERVERS, idle=True),
    Flag("cache-server-external-url", _NO_SERVERS, idle=True),
    Flag("cache-server-path", _NO_SERVERS, idle=True),
    Flag("cache-server-port", _NO_SERVERS, "uint16", idle=True),
    Flag("no-cache-server", _NO_SERVERS, "bool", idle=True),
    Flag("use-new-action-cache", _NO_SERVERS, "bool", idle=True),
)


def options_document() -> list[dict[str, Any]]:
    """The output of `--list-options`, for editors that ask."""
    flags = [*FLAGS, Flag("help", "Show this help.", "bool", "h")]
    return [
        {
            "name": flag.name,
            "default": flag.default or _NOTHING.get(flag.kind, ""),
            "type": flag.kind,
            "description": flag.help,
        }
        for flag in sorted(flags, key=lambda flag: flag.name)
    ]


_NOTHING: Final[Mapping[str, str]] = {"bool": "false", "stringArray": "[]", "int": "0", "uint16": "0"}
_LONG: Final = {flag.name: flag for flag in FLAGS}
_SHORT: Final = {flag.short: flag for flag in FLAGS if flag.short}


def rc_files(environ: Mapping[str, str] = os.environ) -> tuple[Path, ...]:
    """Files that may hold options: in the user's settings, the home and the working directory. The last one wins."""
    home = Path(environ.get("HOME") or Path.home())
    usual = home / ("Library/Application Support" if platform.system() == "Darwin" else ".config")
    given = environ.get("XDG_CONFIG_HOME", "")
    settings = Path(given) if given.startswith("/") else usual
    return tuple(dict.fromkeys((settings / "act" / "actrc", home / RC_NAME, Path.cwd() / RC_NAME)))


def rc_options(path: Path, environ: Mapping[str, str] = os.environ) -> list[str]:
    """The options in a file, one a line; other lines are comments. None where there is no file."""
    from coterie.system.given_file import read_given

    if not path.is_file():
        return []
    text = read_given(path, RC_BYTES_MAX, "keep one option a line in it").decode("utf-8-sig", "replace")
    options: list[str] = []
    for line in text.splitlines():
        option = _VARIABLE.sub(lambda found: environ.get(found[1] or found[2] or "", ""), line.strip())
        if option.startswith("-"):
            options += re.split(r"\s+", option, maxsplit=1)
    return options


def written_out(arguments: Sequence[str]) -> Iterator[str]:
    """The arguments with every option as `--name=value`, the one form that act and click both read alike.

    Unknown options stay as they are, for click to refuse.
    """
    rest = iter(arguments)
    for argument in rest:
        if argument == "--":
            yield from ("--", *rest)
        elif argument.startswith("--"):
            name, equals, _ = argument[2:].partition("=")
            flag = _LONG.get(name)
            if flag is None or equals:
                yield argument
            else:
                yield _with_value(name, "true" if flag.kind == "bool" else next(rest, None))
        elif argument.startswith("-") and len(argument) > 1:
            yield from _bundle(argument[1:], rest)
        else:
            yield argument


def _bundle(letters: str, rest: Iterator[str]) -> Iterator[str]:
    """`-vn`, `-jtest`, `-j=test`, `-vj test`, `-b=false`."""
    while letters:
        letter, letters = letters[0], letters[1:]
        flag = _SHORT.get(letter)
        if flag is None:
            yield f"-{letter}{letters}"
            return
        if letters.startswith("="):
            yield _with_value(flag.name, letters[1:])
            return
        if flag.kind != "bool":
            yield _with_value(flag.name, letters or next(rest, None))
            return
        yield _with_value(flag.name, "true")


def _with_value(name: str, value: str | None) -> str:
    """Writes an option as an argument. Without a value, click says that the option needs one."""
    return f"--{name}" if value is None else f"--{name}={value}"
