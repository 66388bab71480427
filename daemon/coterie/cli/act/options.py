"""The options of `coterie act`: those of act 0.2.89, their syntax, and .actrc files.

Sources: github.com/nektos/act (cmd/root.go and the output of `act --list-options`), and github.com/spf13/pflag, which
act uses to parse its command line.
"""

import os
import platform
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Literal

import click

from coterie.cli.options import SingleOption

ACT_VERSION: Final = "0.2.89"
WORKFLOWS: Final = "./.github/workflows/"
Complete = Callable[[click.Context, click.Parameter, str], list[str]]
Kind = Literal["bool", "string", "stringArray", "int", "uint16"]
"""The option types, as named by `--list-options`."""
RC_NAME: Final = ".actrc"
RC_BYTES_MAX: Final = 1024 * 1024
_VARIABLE: Final = re.compile(r"\$(?:\{([^}]*)\}|([A-Za-z_][A-Za-z0-9_]*|[0-9*#$@!?-]))")


@dataclass(frozen=True, slots=True)
class Flag:
    """An option of act.

    `ignored` options have no effect, mostly because they concern images, containers or act's servers. `always` options
    request behavior that is always enabled.
    """

    name: str
    help: str
    kind: Kind = "string"
    short: str = ""
    default: str = ""
    ignored: bool = False
    always: bool = False

    @property
    def key(self) -> str:
        """The name of the option's parameter."""
        return self.name.replace("-", "_")

    def build_option(self, complete: Complete | None = None) -> click.Option:
        """Build the click option. Booleans take a value, as in --bind=false; `normalize_arguments` supplies it."""
        names = [f"--{self.name}", self.key, *([f"-{self.short}"] if self.short else [])]
        help_text = f"{self.help}  [default: {self.default}]" if self.default else self.help
        if self.kind == "bool":
            return click.Option(
                names,
                type=bool,
                default=self.default == "true",
                metavar="",
                help=self.help,
                hidden=self.ignored or self.always,
            )
        return (SingleOption if self.name == "workflows" else click.Option)(
            names,
            type=int if self.kind in ("int", "uint16") else str,
            multiple=self.kind == "stringArray" or self.name == "job",
            default=self.default or None,
            metavar=_METAVARS.get(self.name),
            help=help_text,
            hidden=self.ignored or self.always,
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
_NO_SERVERS: Final = "Artifacts and caches do not need a server."

FLAGS: Final = (
    Flag("list", "List the jobs without running them.", "bool", "l"),
    Flag("graph", "Draw the job dependency graph without running it.", "bool", "g"),
    Flag("dryrun", "Show which jobs would run or be skipped, without running them.", "bool", "n"),
    Flag("validate", "Validate the workflows without running them.", "bool"),
    Flag("workflows", "Workflow file, or directory of workflows.", short="W", default=WORKFLOWS),
    Flag("no-recurse", "Do not search subdirectories for workflows.", "bool"),
    Flag("directory", "Root of the source tree.", short="C", default="."),
    Flag("job", "Run only this job and its dependencies, for any event (repeatable).", short="j"),
    Flag("matrix", "Run only jobs with this matrix value (repeatable).", "stringArray"),
    Flag("detect-event", "Without EVENT, use the workflows' alphabetically first event.", "bool"),
    Flag("eventpath", "JSON file with the event payload.", short="e"),
    Flag("input", "Set a workflow input (repeatable).", "stringArray"),
    Flag("input-file", "Read inputs from this file.", default=".input"),
    Flag(
        "secret",
        "Set a secret. Without VALUE, read it from the environment or prompt for it. Other local users can see a "
        "VALUE on the command line.",
        "stringArray",
        "s",
    ),
    Flag("secret-file", "Read secrets from this file.", default=".secrets"),
    Flag("var", "Set a variable in the `vars` context (repeatable).", "stringArray"),
    Flag("var-file", "Read variables from this file.", default=".vars"),
    Flag("env", "Set an environment variable for every step (repeatable).", "stringArray"),
    Flag("env-file", "Read environment variables from this file.", default=".env"),
    Flag("actor", "User who triggered the event.", short="a", default="nektos/act"),
    Flag("defaultbranch", "Name of the default branch in github.event."),
    Flag("platform", "Run jobs with this runs-on label locally; the image is ignored.", "stringArray", "P"),
    Flag("local-repository", "Use a local directory for an action's repository (repeatable).", "stringArray"),
    Flag("artifact-server-path", "Directory to extract uploaded artifacts into."),
    Flag("concurrent-jobs", "Maximum number of concurrent jobs; 0 means one per CPU.", "int", default="0"),
    Flag("watch", "Run again whenever a file in the source tree changes.", "bool", "w"),
    Flag("quiet", "Show only the output of failed steps.", "bool", "q"),
    Flag("verbose", "Also show step inputs and skipped steps.", "bool", "v"),
    Flag("json", "Print the log as JSON, one object per line.", "bool"),
    Flag("bug-report", "Check this machine, like `coterie doctor`.", "bool"),
    Flag("list-options", "Print the options as JSON.", "bool"),
    Flag("man-page", "Print this help as a manual page.", "bool"),
    Flag("version", "Print the version.", "bool"),
    Flag("bind", "Start each job with a copy of the source tree, without a checkout.", "bool", "b"),
    Flag("remote-name", "Git remote that identifies the repository.", default="origin"),
    Flag("strict", "Workflows are always validated against GitHub's schema.", "bool", always=True),
    Flag("action-offline-mode", "Downloaded actions are always reused.", "bool", always=True),
    Flag("log-prefix-job-id", "Log lines always start with the job ID.", "bool", always=True),
    Flag("insecure-secrets", "Secrets are never shown.", "bool", ignored=True),
    Flag("no-skip-checkout", "actions/checkout always provides the working tree.", "bool", ignored=True),
    Flag("use-gitignore", "Files that git ignores are never copied into jobs.", "bool", default="true", ignored=True),
    Flag("action-cache-path", "Use the setting action_cache.", ignored=True),
    Flag("github-instance", "Use the setting action_url.", ignored=True),
    Flag("replace-ghe-action-with-github-com", "Use --local-repository.", "stringArray", ignored=True),
    Flag("replace-ghe-action-token-with-github-com", "Use --local-repository.", ignored=True),
    Flag("container-architecture", _NO_IMAGES, ignored=True),
    Flag("container-cap-add", _NO_IMAGES, "stringArray", ignored=True),
    Flag("container-cap-drop", _NO_IMAGES, "stringArray", ignored=True),
    Flag("container-daemon-socket", _NO_IMAGES, ignored=True),
    Flag("container-options", _NO_IMAGES, ignored=True),
    Flag("network", _NO_IMAGES, ignored=True),
    Flag("privileged", _NO_IMAGES, "bool", ignored=True),
    Flag("pull", _NO_IMAGES, "bool", "p", "true", ignored=True),
    Flag("rebuild", _NO_IMAGES, "bool", default="true", ignored=True),
    Flag("reuse", _NO_IMAGES, "bool", "r", ignored=True),
    Flag("rm", _NO_IMAGES, "bool", ignored=True),
    Flag("userns", _NO_IMAGES, ignored=True),
    Flag("artifact-server-addr", _NO_SERVERS, ignored=True),
    Flag("artifact-server-port", _NO_SERVERS, ignored=True),
    Flag("cache-server-addr", _NO_SERVERS, ignored=True),
    Flag("cache-server-external-url", _NO_SERVERS, ignored=True),
    Flag("cache-server-path", _NO_SERVERS, ignored=True),
    Flag("cache-server-port", _NO_SERVERS, "uint16", ignored=True),
    Flag("no-cache-server", _NO_SERVERS, "bool", ignored=True),
    Flag("use-new-action-cache", _NO_SERVERS, "bool", ignored=True),
)


def build_options_document() -> list[dict[str, Any]]:
    """Build the output of `--list-options`, which editor integrations read."""
    flags = [*FLAGS, Flag("help", "Show this help.", "bool", "h")]
    return [
        {
            "name": flag.name,
            "default": flag.default or _ZERO_VALUES.get(flag.kind, ""),
            "type": flag.kind,
            "description": flag.help,
        }
        for flag in sorted(flags, key=lambda flag: flag.name)
    ]


_ZERO_VALUES: Final[Mapping[str, str]] = {"bool": "false", "stringArray": "[]", "int": "0", "uint16": "0"}
_FLAGS_BY_NAME: Final = {flag.name: flag for flag in FLAGS}
_FLAGS_BY_LETTER: Final = {flag.short: flag for flag in FLAGS if flag.short}


def list_rc_files(environ: Mapping[str, str] = os.environ) -> tuple[Path, ...]:
    """Return the actrc paths in the configuration, home and working directories. Later files take precedence."""
    home = Path(environ.get("HOME") or Path.home())
    default_dir = home / ("Library/Application Support" if platform.system() == "Darwin" else ".config")
    xdg_dir = environ.get("XDG_CONFIG_HOME", "")
    config_dir = Path(xdg_dir) if xdg_dir.startswith("/") else default_dir
    return tuple(dict.fromkeys((config_dir / "act" / "actrc", home / RC_NAME, Path.cwd() / RC_NAME)))


def read_rc_options(path: Path, environ: Mapping[str, str] = os.environ) -> list[str]:
    """Read the options in a file, one per line. Other lines are comments. A missing file has no options."""
    from coterie.system.input_files import read_input_file

    if not path.is_file():
        return []
    text = read_input_file(path, RC_BYTES_MAX, "use one option per line").decode("utf-8-sig", "replace")
    options: list[str] = []
    for line in text.splitlines():
        option = _VARIABLE.sub(lambda match: environ.get(match[1] or match[2] or "", ""), line.strip())
        if option.startswith("-"):
            options += re.split(r"\s+", option, maxsplit=1)
    return options


def normalize_arguments(arguments: Sequence[str]) -> Iterator[str]:
    """Rewrite every option as `--name=value`, the only form that act and click parse identically.

    Unknown options are passed through for click to reject.
    """
    remaining = iter(arguments)
    for argument in remaining:
        if argument == "--":
            yield from ("--", *remaining)
        elif argument.startswith("--"):
            name, equals, _ = argument[2:].partition("=")
            flag = _FLAGS_BY_NAME.get(name)
            if flag is None or equals:
                yield argument
            else:
                yield _format_option(name, "true" if flag.kind == "bool" else next(remaining, None))
        elif argument.startswith("-") and len(argument) > 1:
            yield from _expand_short_options(argument[1:], remaining)
        else:
            yield argument


def _expand_short_options(letters: str, remaining: Iterator[str]) -> Iterator[str]:
    """Expand short options such as `-vn`, `-jtest`, `-j=test`, `-vj test` and `-b=false`."""
    while letters:
        letter, letters = letters[0], letters[1:]
        flag = _FLAGS_BY_LETTER.get(letter)
        if flag is None:
            yield f"-{letter}{letters}"
            return
        if letters.startswith("="):
            yield _format_option(flag.name, letters[1:])
            return
        if flag.kind != "bool":
            yield _format_option(flag.name, letters or next(remaining, None))
            return
        yield _format_option(flag.name, "true")


def _format_option(name: str, value: str | None) -> str:
    """Format an option as one argument. If `value` is None, click will report the missing value."""
    return f"--{name}" if value is None else f"--{name}={value}"
