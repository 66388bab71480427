"""Packs the git history of a source tree, so that a job finds the repository as a fresh clone has it.

It travels in the tree's own tar file, as two entries below `.git`, where no file of a tree can be: `facts` (JSON) and
`pack` (gitformat-pack). The user's own configuration, credentials and hooks stay where they are.
"""

import io
import json
import os
import re
import tarfile
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any, Final
from urllib.parse import urlsplit, urlunsplit

from coterie.source.git.git_command import GitFailed, ask_git, run_git
from coterie.source.work_tree import Recorder, WorkTree
from coterie_protocols.errors import UserError

FACTS: Final = ".git/facts"
PACK: Final = ".git/pack"
OURS: Final = "refs/coterie/"
FILES: Final = "files"
COMMIT: Final = "commit"
MODULES: Final = "modules/"
REMOTE: Final = "remote"
"""Below OURS `files` is the tree as it lay there, and `modules/N/` has the same of the N-th repository within, with its
`commit`, its `refs/heads/` and `refs/tags/`. Where steps fetch, `remote` is the newest commit that the remote has.
Releases that do not know these names pass them over."""
LARGE_FILES: Final = ":(attr:filter=lfs)"
"""The files of which git has a pointer alone, in git's words."""
HISTORY_BYTES_MAX: Final = 4 * 1024**3
GIT_S_MAX: Final = 300.0
WORKFLOWS_MAX: Final = 500
_NOTHING: Final[Mapping[str, str]] = {}
_BY_SSH: Final = re.compile(
    r"(?:ssh://)?git@([\w-]+(?:\.[\w-]+)+)(?::22(?=/))?[:/](?!\d+/)([^/:]+(?:/[^/:]+?)+?)(?:\.git)?/?"
)
"""The address by SSH of a repository on GitHub or a server like it, which has the same path by HTTPS."""
_AS_IT_IS: Final = "--no-replace-objects"
_WANTS_MORE: Final = re.compile(
    r"""(?:^[^\S\n]*(?:-\s+)?["']?|[{,]\s*)"""
    r"""(?:fetch-depth["']?\s*:\s*(?!\s|["']?1\b)|fetch-tags["']?\s*:\s*(?!\s|["']?false)|ref["']?\s*:)""",
    re.MULTILINE | re.IGNORECASE,
)
_FETCHES: Final = re.compile(r"\bgit\s+(?:-\S+\s+)*(?:fetch|pull)\b|/(?:paths-filter|changed-files)@")
"""A script, or an action, that gets more of the history than its checkout did."""


@dataclass(frozen=True, slots=True)
class HistoryFacts:
    """The commit that the tree was made from, and the ref that it is on.

    `refs` are the branches and tags that go along, `origin` is the URL of the repository's remote. The parents of the
    commits in `shallow` are not in the pack.
    """

    commit: str
    ref: str
    origin: str
    refs: Mapping[str, str]
    shallow: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Added:
    """The things that went along with a tree: does the pack have its files too? And what was left out, and why."""

    has_files: bool
    left_out: tuple[str, ...] = ()


def wants_all(workflows: Iterable[str]) -> bool:
    """Does a workflow ask its checkout for more than the newest commit? These are their texts."""
    return any(_WANTS_MORE.search(text) for text in workflows)


def do_fetch(workflows: Iterable[str]) -> bool:
    """Do steps of a workflow fetch from the repository's remote? These are their texts."""
    return any(_FETCHES.search(text) for text in workflows)


def workflow_texts(root: Path, workflow: str) -> Iterator[str]:
    """A workflow and, if it uses others of its repository or local actions, all that could be meant."""
    yield workflow
    if "./" in workflow:
        for pattern in (".github/**/*.yml", ".github/**/*.yaml"):
            for file in sorted(root.glob(pattern))[:WORKFLOWS_MAX]:
                yield file.read_text(errors="replace")


def append_history(
    tar: Path,
    repository: Path,
    everything: bool,
    commit: str = "HEAD",
    ref: str | None = None,
    origin: str = "",
    more: Callable[[Path, WorkTree, Mapping[str, str]], None] = lambda *_: None,
    steps_fetch: bool = False,
) -> Added | None:
    """Adds what belongs to `commit` to the tar file of its tree; with `everything`, all branches and tags as well.

    Steps that fetch need everything: the remote does not have what was never pushed, and there may be no remote.
    Of a work tree its files go along as they lie. `ref` is the branch or tag that the commit is on, empty for none, and
    by default the one that is checked out; `origin` is the URL of the remote, by default that of the repository.
    `more` may add to the tar file what it finds in the tree, with the environment in which git sees its objects.
    Returns None where there is nothing to add: outside of git, and for a folder in a repository. Raises UserError.
    """
    if _try(repository, "rev-parse", "--show-prefix"):
        return None
    found = _try(repository, "rev-parse", "--verify", "--quiet", f"{commit}^{{commit}}")
    branch = _try(repository, "symbolic-ref", "--quiet", "HEAD")
    if not found:
        if commit != "HEAD" or not branch:
            return None
        _append(tar, HistoryFacts("", branch, origin or _origin(repository), {}, ()), None)
        return Added(has_files=False)
    ref = (branch or _exact_tag(repository, found)) if ref is None else ref
    refs = {**(_branches_and_tags(repository) if everything else {})}
    if ref:
        refs[ref] = _try(repository, "rev-parse", "--verify", "--quiet", ref) if ref.startswith("refs/tags/") else found
    with tempfile.TemporaryDirectory(prefix="objects-", dir=tar.parent) as aside, TemporaryFile(dir=aside) as pack:
        recorder = Recorder(Path(aside))
        if _try(repository, "rev-parse", "--is-inside-work-tree") == "true":
            tree = recorder.record(repository, found)
        else:
            tree = recorder.committed(repository, found)
        refs |= dict(_refs_of(tree, OURS, everything))
        if steps_fetch:
            refs[f"{OURS}{REMOTE}"] = _newest_pushed(repository, found)
        shallow = _pack_objects(tree, refs.values(), everything, recorder.environment, pack)
        _append(tar, HistoryFacts(found, ref, origin or _origin(repository), refs, shallow), pack)
        more(tar, tree, recorder.environment)
    return Added(True, tuple(recorder.left_out))


def _newest_pushed(repository: Path, commit: str) -> str:
    """The commit itself, or the newest one before it that the remote has; the commit where there is no remote."""
    if not _try(repository, "for-each-ref", "--count=1", "refs/remotes/origin/"):
        return commit
    listed = _git(repository, "rev-list", "--boundary", commit, "--not", "--remotes=origin").split()
    return next((line[1:] for line in reversed(listed) if line.startswith("-")), commit)


def _refs_of(tree: WorkTree, prefix: str, everything: bool) -> Iterator[tuple[str, str]]:
    """The names under which a checkout finds the files of a work tree, and the repositories in it."""
    yield f"{prefix}{FILES}", tree.files
    for number, module in tree.modules.items():
        inside = f"{prefix}{MODULES}{number}/"
        yield f"{inside}{COMMIT}", module.commit
        for name, id_ in _branches_and_tags(module.folder).items() if everything else ():
            yield f"{inside}{name}", id_
        yield from _refs_of(module, inside, everything)


def _pack_objects(
    tree: WorkTree, tips: Iterable[str], everything: bool, environment: Mapping[str, str], pack: IO[bytes]
) -> tuple[str, ...]:
    """Packs the tips with all their files, and with `everything` all that was before them. Returns where it ends."""
    wanted = sorted({tree.commit, *tips})
    if everything:
        shallow = sorted({commit for each in _all(tree) for commit in _shallow(each.folder)})
        stdin = "".join(f"{line}\n" for line in (*(f"--shallow {commit}" for commit in shallow), *wanted))
        _git(tree.folder, "pack-objects", "--revs", "--stdout", "--quiet", stdin=stdin, out=pack, env=environment)
        return tuple(shallow)
    lines = "".join(f"{tip}\n" for tip in wanted)
    objects = _git(tree.folder, "rev-list", "--objects", "--no-walk", "--stdin", stdin=lines, env=environment)
    # A tag that names a commit is none of its objects.
    _git(tree.folder, "pack-objects", "--stdout", "--quiet", stdin=objects + lines, out=pack, env=environment)
    commits = "".join(f"{each.commit}\n" for each in _all(tree))
    parents = _git(tree.folder, "rev-list", "--parents", "--no-walk", "--stdin", stdin=commits, env=environment)
    return tuple(sorted(line.split()[0] for line in parents.splitlines() if " " in line))


def _all(tree: WorkTree) -> Iterator[WorkTree]:
    yield tree
    for module in tree.modules.values():
        yield from _all(module)


def _shallow(repository: Path) -> list[str]:
    """The commits whose parents are not in the repository itself."""
    file = Path(_git(repository, "rev-parse", "--path-format=absolute", "--git-path", "shallow").removesuffix("\n"))
    return file.read_text().split() if file.exists() else []


def find_ref(repository: Path, wanted: str) -> tuple[str, str]:
    """The full name of a branch, a tag or a ref, and its commit; without a name those of HEAD. Raises UserError.

    What a clone has of its remote counts as a branch, and a commit has no name.
    """
    wanted = wanted or _try(repository, "symbolic-ref", "--quiet", "HEAD") or "HEAD"
    branch, tag = f"refs/heads/{wanted}", f"refs/tags/{wanted}"
    places = {wanted: wanted if wanted.startswith("refs/") else ""}
    if not wanted.startswith("refs/"):
        places = {branch: branch, f"refs/remotes/origin/{wanted}": branch, tag: tag, **places}
    for place, name in places.items():
        if commit := _try(repository, "rev-parse", "--verify", "--quiet", f"{place}^{{commit}}"):
            return name, commit
    raise UserError(f"A branch or tag with the name '{wanted}' could not be found")


def read_facts(data: bytes) -> HistoryFacts:
    """The facts as they were appended."""
    fields: dict[str, Any] = json.loads(data)
    fields["shallow"] = tuple(fields["shallow"])
    return HistoryFacts(**fields)


def _append(tar: Path, facts: HistoryFacts, pack: IO[bytes] | None) -> None:
    """Adds the two entries; there is no pack where nothing was committed yet."""
    size = pack.seek(0, os.SEEK_END) if pack else 0
    if size > HISTORY_BYTES_MAX:
        raise UserError(
            f"the repository's history has {size} bytes; the limit is {HISTORY_BYTES_MAX}",
            "let the workflow check out with fetch-depth 1",
        )
    text = json.dumps(asdict(facts), sort_keys=True).encode()
    with tarfile.open(tar, "a", format=tarfile.PAX_FORMAT) as archive:
        for name, content, length in ((FACTS, io.BytesIO(text), len(text)), (PACK, pack, size)):
            if content:
                info = tarfile.TarInfo(name)
                info.size = length
                content.seek(0)
                archive.addfile(info, content)


def _branches_and_tags(repository: Path) -> dict[str, str]:
    """The branches and tags of the remote; branches that are only here are added, as if they had been pushed."""
    kinds = ("refs/heads", "refs/remotes/origin", "refs/tags")
    listed = _git(repository, "for-each-ref", "--format=%(objectname) %(refname)", *kinds)
    refs = {name: id_ for id_, name in (line.split(" ", 1) for line in listed.splitlines())}
    remote = {
        name.replace("refs/remotes/origin/", "refs/heads/"): id_
        for name, id_ in refs.items()
        if name.startswith("refs/remotes/") and name != "refs/remotes/origin/HEAD"
    }
    return {**{name: id_ for name, id_ in refs.items() if not name.startswith("refs/remotes/")}, **remote}


def _exact_tag(repository: Path, commit: str) -> str:
    tag = _try(repository, "describe", "--tags", "--exact-match", commit)
    return f"refs/tags/{tag}" if tag else ""


def _origin(repository: Path) -> str:
    """The remote's URL without anybody's password."""
    url = _try(repository, "config", "--get", "remote.origin.url")
    if by_ssh := _BY_SSH.fullmatch(url):
        # Jobs have a token and not the user's keys. What has no dot is an alias of the user's ~/.ssh/config.
        return f"https://{by_ssh[1]}/{by_ssh[2]}"
    if "://" not in url:
        is_path = url and ":" not in url.partition("/")[0]
        return str((repository / url).resolve()) if is_path else url
    parts = urlsplit(url)
    user, at, host = parts.netloc.rpartition("@")
    if parts.scheme == "ssh" and at:
        host = f"{user.partition(':')[0]}@{host}"
    path = parts.path.removesuffix(".git") if host == "github.com" else parts.path
    return urlunsplit((parts.scheme, host, path, "", ""))


def _try(repository: Path, *arguments: str) -> str:
    """Runs git and returns its answer, empty if it has none."""
    return ask_git(repository, _AS_IT_IS, *arguments, timeout_s=GIT_S_MAX)


def _git(
    repository: Path, *arguments: str, stdin: str = "", out: IO[bytes] | None = None, env: Mapping[str, str] = _NOTHING
) -> str:
    try:
        return run_git(repository, _AS_IT_IS, *arguments, timeout_s=GIT_S_MAX, stdin=stdin, out=out, environment=env)
    except GitFailed as error:
        raise UserError(f"git cannot tell of {repository}: {error}", "try `git fsck` there") from None
