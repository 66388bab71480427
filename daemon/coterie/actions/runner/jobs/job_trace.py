"""Records what a running job depends on, so that a later job can tell whether it is identical.

A checkout reads `github.sha` and `github.ref` if it has an `id` or is deeper than its `fetch-depth`. A script that
computes a variable's name, or captures all variables, reads all of `github`.
"""

import json
import os
import re
from collections.abc import AsyncGenerator, Callable, Generator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import trio

from coterie.sandbox.untrusted_files import is_free_of_symlinks, read_guarded
from coterie_protocols.clock.job_files import Artifact, Cache
from coterie_protocols.workflow.context_paths import find_expression_paths, find_program_paths, find_script_paths
from coterie_protocols.workflow.events.trigger_filters import get_string_at
from coterie_protocols.workflow.expressions import Expression
from coterie_protocols.workflow.model import Json, Submission

if TYPE_CHECKING:
    from coterie.system.file_watch import FileWatch

ARTIFACTS: Final = "artifacts"
HEAD_TREE: Final = "tree of the pull request's head"
OPT_OUT_VARIABLE: Final = "COTERIE_REUSE"
IGNORE_GIT: Final = "ignore-git"
GIT_ENTRIES_MAX: Final = 2000
"""A job's result is not reusable if a checkout's .git has more entries, or is behind a symbolic link."""
PROGRAM_BYTES_MAX: Final = 32 * 1024 * 1024
LOOKUPS_MAX: Final = 1000
UNKNOWN_IMAGES: Final = "its steps use containers whose images or layers cannot be compared"
_TREE_ONLY: Final = frozenset({"index", "hooks", "lfs"})
"""The entries of `.git` that are the same for all commits with one tree."""
_ARGUMENT_GAP: Final = r"""(?:[,\[\\]\r?\n|[ \t"',\[]){1,80}"""
"""The pattern of what separates two arguments, in a shell command or in a list of strings."""
_ENGINE_COMMAND: Final = re.compile(rf"(?:bin/|(?<![\w./-]))(?:docker|podman)(?:-compose)?{_ARGUMENT_GAP}[a-z-]")
_CHECKOUT: Final = "actions/checkout"
_HEAD_SHA: Final = "github.event.pull_request.head.sha"
_OWN_COMMIT: Final = re.compile(rf"\$\{{\{{ *(?:{re.escape(_HEAD_SHA)}(?: *\|\| *github\.sha)?|github\.sha) *\}}\}}")


class CacheLookup(NamedTuple):
    """A search for a cache whose primary key was a miss. `found` is the cache that matched instead."""

    keys: Sequence[str]
    version: str
    found: Cache | None

    @property
    def input_name(self) -> str:
        return f"cache {json.dumps([self.version, *self.keys])}"


@dataclass(slots=True)
class JobTrace:
    """The observations about one job. Unless it `is_enabled`, those that cost time are left out.

    `paths` are the parts of contexts that the job read, and `inputs` has the values of its other inputs, by name.
    `obstacle` is the first reason why its result is not reusable.
    """

    is_enabled: bool = False
    is_run_tainted: Callable[[], bool] = lambda: False
    paths: set[str] = field(default_factory=set[str])
    inputs: dict[str, object] = field(default_factory=dict[str, object])
    restored: set[Cache] = field(default_factory=set[Cache])
    lookups: list[CacheLookup] = field(default_factory=list[CacheLookup])
    saved: list[Cache] = field(default_factory=list[Cache])
    unfinished_saves: set[tuple[str, str]] = field(default_factory=set[tuple[str, str]])
    """The key and version of each cache that the job has begun to save, but has not stored."""
    obstacle: str = ""
    _has_run_program: bool = False
    _is_tainted: bool = False
    _git_watch: "FileWatch | None" = None
    _git_dirs: set[Path] = field(default_factory=set[Path])
    _ignores_git: bool = False

    @property
    def is_tainted(self) -> bool:
        """Whether the job can have received the reused artifacts or outputs of another ref.

        A privileged job could restore the caches and layers of such a job, so it saves none.
        """
        return self._is_tainted

    def inherit_taint(self) -> None:
        """Record that the job meets the other results of its run. If the run is tainted now, the job stays so."""
        self._is_tainted = self._is_tainted or self.is_run_tainted()

    def block(self, reason: str) -> None:
        self.obstacle = self.obstacle or reason

    def record_input(self, name: str, value: object) -> None:
        if self.inputs.setdefault(name, value) != value:
            self.block(f"an input changed while it ran: {name}")

    def record_expression(self, expression: Expression) -> None:
        self.paths.update(find_expression_paths(expression))

    def record_env(self, env: Mapping[str, Json]) -> None:
        """Record evaluated variables, which can opt out in ways that the job's definition does not show."""
        self.block(find_opt_out(env))
        self._record_git_reads()
        self._ignores_git = env.get(OPT_OUT_VARIABLE) == IGNORE_GIT

    def record_commit(self) -> None:
        """Record that the job can have seen which commit and ref it runs for."""
        self.paths |= {"github.sha", "github.ref"}

    def record_program(self, texts: Iterable[str]) -> None:
        """Record the start of a script, or of an action with these inputs."""
        self._has_run_program = True
        self.record_commands(texts)

    def record_commands(self, texts: Iterable[str]) -> None:
        """Record what these texts would read if a program ran them as commands."""
        for text in texts if self.is_enabled else ():
            self.paths |= find_script_paths(text)
            if _ENGINE_COMMAND.search(text):
                self.block(UNKNOWN_IMAGES)

    async def record_javascript(self, file: Path, root: Path) -> None:
        """Record the default variables that an action's code names. Actions are usually bundled into one file."""
        if self.is_enabled:
            self.paths |= await trio.to_thread.run_sync(_find_paths_in_file, file, root)

    def record_action(self, key: str, inputs: Mapping[str, str], github: Mapping[str, Json], step_id: str) -> None:
        """Record the start of a built-in action."""
        if key != _CHECKOUT:
            self.record_program(())
            if key.startswith(("docker/", "coterie/")):
                self.block(f"it uses {key}")
            return
        given = {name.lower(): value.strip().lower() for name, value in inputs.items() if value.strip()}
        if given.get("fetch-depth", "1") != "1" or given.get("fetch-tags") == "true":
            self.block("it fetched more history")
        is_own = given.get("repository") in (None, str(github["repository"]).lower())
        if not is_own or given.get("ref") not in (None, github["sha"]):
            self.block("it checked out another ref or repository")
        if "ref" in given or not step_id.startswith("__"):  # expressions can read the outputs `commit` and `ref`
            self.record_commit()

    def record_own_commit(self, template: str, submission: Submission) -> None:
        """Record the result of `find_own_commit` for a step that starts."""
        if _HEAD_SHA in template:
            self.record_input(HEAD_TREE, True)
            if not has_equivalent_head(submission):
                self.block("it checked out the pull request's head, whose tree differs from that of the merge")

    def record_connection(self) -> None:
        """Record a connection to the job's gateway. Until another step has started, only a checkout can make one."""
        if self._has_run_program:
            self.block("it used its token")

    def record_restore(self, cache: Cache) -> None:
        if cache not in self.saved:
            self.restored.add(cache)

    def record_lookup(self, keys: Sequence[str], version: str, found: Cache | None) -> None:
        if found is not None:
            self.record_restore(found)
        if self.is_enabled and (found is None or found.key != keys[0]):
            if len(self.lookups) < LOOKUPS_MAX:
                self.lookups.append(CacheLookup(keys, version, found))
            else:
                self.block("it looked up too many caches")

    def record_artifacts(self, artifacts: Iterable[Artifact]) -> None:
        """Record the artifacts of the run that the job could choose from."""
        self.record_input(ARTIFACTS, describe_artifacts(artifacts))
        self.inherit_taint()

    def record_run_lookup(self) -> None:
        """Record that the job listed the artifacts of a run by its ID, which can be that of its own run."""
        self.block("it read the artifacts of another run")
        self.inherit_taint()

    @asynccontextmanager
    async def watch_files(self, event_file: Path) -> AsyncGenerator[None]:
        """Observe the event file and the repositories of checkouts while the job runs."""
        if not self.is_enabled:
            yield
            return
        from coterie.system.file_watch import open_file_watch  # lazy: `coterie run` traces nothing

        async with open_file_watch() as event_watch, open_file_watch() as self._git_watch:
            if not event_watch.add(event_file):
                self.block("its machine cannot observe the event file; raise the sysctl fs.inotify.max_user_instances")
            yield
            if event_watch.was_opened():
                self.block("it read the event file")
            self._record_git_reads()

    @contextmanager
    def check_out(self) -> Generator[set[Path]]:
        """Disregard what a checkout itself reads. It adds the host's path of its `.git` to the yielded set."""
        self._record_git_reads()
        yield (created := set[Path]())
        self._git_dirs |= created
        self._watch_git(created)
        if self._git_watch is not None:
            self._git_watch.was_opened()

    def _record_git_reads(self) -> None:
        if self._git_watch is not None and self._git_watch.was_opened():
            if self._ignores_git:
                self._watch_git(filter(os.path.lexists, self._git_dirs))  # Git replaces the files that it changes
            else:
                self.block(f"it read Git's refs or history ({OPT_OUT_VARIABLE}: {IGNORE_GIT} allows that)")

    def _watch_git(self, git_dirs: Iterable[Path]) -> None:
        watch = self._git_watch
        if watch is not None and not all(_watch_repository(git_dir, watch) for git_dir in git_dirs):
            self.block("its machine could not observe whether it read Git's refs or history")


def _watch_repository(git_dir: Path, watch: "FileWatch") -> bool:
    """Watch the files of a repository, and return whether that was possible.

    Directories are not watched, because `hashFiles` and the measurement of disk use list them.
    """
    pending = [git_dir]
    try:
        for _ in range(GIT_ENTRIES_MAX):
            if (path := pending.pop()).is_symlink():
                break
            if path.is_dir():
                with os.scandir(path) as scan:
                    entries = (entry for entry in scan if path != git_dir or entry.name not in _TREE_ONLY)
                    pending += map(Path, islice(entries, GIT_ENTRIES_MAX))
            elif not watch.add(path):
                break
            if not pending:
                return is_free_of_symlinks(git_dir)  # a link can lead elsewhere in the job's sandbox
    except OSError:
        return False
    return False


def find_opt_out(*envs: Mapping[str, Json]) -> str:
    """Return an obstacle if one of these environments turns reuse off."""
    is_off = any(env.get(OPT_OUT_VARIABLE, "true") not in ("true", IGNORE_GIT) for env in envs)
    return f"it sets {OPT_OUT_VARIABLE}" if is_off else ""


def find_own_commit(key: str, templates: Mapping[str, str]) -> str:
    """Return the template of a checkout's `ref` if it can only select the run's commit or its pull request's head.

    The job then depends on the tree of that commit, and not on its ID.
    """
    is_plain_checkout = key == _CHECKOUT and not any("${{" in name for name in templates)
    return templates["ref"] if is_plain_checkout and _OWN_COMMIT.fullmatch(templates.get("ref", "")) else ""


def has_equivalent_head(submission: Submission) -> bool:
    """Return whether checking out the pull request's head gives the run's tree, as it does without a pull request."""
    return get_string_at(submission.payload, "pull_request", "head", "sha") in ("", submission.git.equivalent_head)


def describe_artifacts(artifacts: Iterable[Artifact]) -> object:
    return sorted((artifact.name, artifact.blob) for artifact in artifacts)


def _find_paths_in_file(file: Path, root: Path) -> set[str]:
    code = read_guarded(file, root, PROGRAM_BYTES_MAX) or b""
    return {"github"} if len(code) > PROGRAM_BYTES_MAX else find_program_paths(code.decode("latin-1"))
