"""Replays the newest changes of real projects as pull requests and merges, in Coterie, act and a warm directory.

REPLAY_PROJECTS lists clones, separated by colons. Each has an untracked `replay.yml`: a workflow with one job, whose
steps have no names or conditions, and whose `run` steps have no expressions. The limit is the time of the `run` steps
in a directory that keeps its files.

The contenders take turns at each event, so that system load affects all of them equally.
"""

import os
import re
import shlex
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from datetime import datetime
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

import yaml

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_alone import ACT, ACT_ON_HOST, time_command
from bench.bench_warm import TIMEOUT_S, wait_for_spares
from bench.bench_webhook import deliver, deliver_push, serve_webhooks
from bench.figures import Effort, Figure, main
from bench.installations import ROOT, Installation
from bench.testnets import wait_until
from coterie.actions.runner.spare_preparer import IDLE_S
from coterie.client.calls.client import GIT_TIMEOUT_S
from support.git_repository import WorkTree

PULL_REQUESTS: Final = {Effort.QUICK: 3, Effort.NORMAL: 20, Effort.LONG: 50}
TIMES_LIMIT_MAX: Final = 1.15
REUSED_MERGE_S_MAX: Final = 3.0
PAUSE_S: Final = IDLE_S + 0.5
"""The idle time after a job. Before it has passed, a daemon has only the spare copies that the job did not take."""
WORKFLOW_FILE: Final = ".github/workflows/replay.yml"
TRIGGERS: Final = {"push": {"branches": ["main"]}, "pull_request": None}
HASHED_FILE: Final = re.compile(r"hashFiles\('([^']+)'\)")
STEP_START: Final = re.compile(r"^(\S+) ##\[group\](Post )?Run (actions/)?", re.MULTILINE)


class Event(NamedTuple):
    """A pull request with the head `commit`, or a push of `commit` to the default branch."""

    name: str
    commit: str


Timer = Callable[[Event], float]
Profile = dict[str, float]


def build_events(tree: WorkTree, project: Path, job: object, count: int) -> Iterator[Event]:
    """Yield a first push, and then a pull request and its merge for each change. Only `job` runs in these commits."""
    tree.git("fetch", "--quiet", str(project), "HEAD")
    base = ""
    for original in tree.git("rev-list", "--first-parent", "--reverse", f"-{count + 1}", "FETCH_HEAD").split():
        tree.git("read-tree", "--reset", "-u", original)
        tree.git("rm", "-rfq", "--ignore-unmatch", ".github/workflows")
        # The comment gives a new tree to a change that touched only the project's own workflows.
        tree.write({WORKFLOW_FILE: f"# {original}\n" + yaml.safe_dump({"on": TRIGGERS, "jobs": {"test": job}})})
        tree.git("add", "--force", WORKFLOW_FILE)
        commit = partial(tree.git, "commit-tree", tree.git("write-tree"), "-m", original)
        if base:
            yield Event("pull_request", head := commit("-p", base))
            base = commit("-p", base, "-p", head)
        else:
            base = commit()
        yield Event("push", base)


def time_limit(tree: WorkTree, scripts: list[str], event: Event, **variables: str) -> float:
    tree.git("checkout", "--quiet", "--force", event.commit)
    env = {**os.environ, "CI": "true", **variables}
    return sum(time_command(["bash", "-ec", script], tree.directory, env).elapsed for script in scripts)


def time_clean(tree: WorkTree, scripts: list[str], cache: Mapping[str, str], event: Event) -> float:
    """Time only the `run` steps, with the files that a job may have: a checkout, its cache, and an empty HOME.

    No runner that keeps one job's other files from the next can be faster. As on GitHub, a cache is saved once per key,
    and a merge cannot restore that of its pull request.
    """
    caches, path = tree.directory.with_name("caches"), cache["path"]
    tree.git("checkout", "--quiet", "--force", event.commit)
    tree.git("clean", "-xdffq")
    caches.mkdir(exist_ok=True)
    exact = caches / tree.git("hash-object", HASHED_FILE.findall(cache["key"])[0])
    fallbacks = sorted(caches.iterdir(), key=os.path.getmtime)[-1:] if "restore-keys" in cache else []
    for archive in [exact] if exact.exists() else fallbacks:
        subprocess.run(["tar", "-xf", archive], cwd=tree.directory, check=True)
    with tempfile.TemporaryDirectory(dir=caches.parent) as home:
        elapsed_s = time_limit(tree, scripts, event, HOME=home, TMPDIR=home)
    if event.name == "push" and not exact.exists():
        subprocess.run(["tar", "--posix", "-cf", exact, path], cwd=tree.directory, check=True)
    return elapsed_s


def time_act(tree: WorkTree, folder: Path, event: Event) -> float:
    tree.git("checkout", "--quiet", "--force", "-B", "main", event.commit)
    (folder / "act").mkdir(parents=True, exist_ok=True)
    (folder / "act/actrc").touch()  # otherwise act prompts for an image
    env = {**os.environ, "XDG_CONFIG_HOME": str(folder), "ACT_DISABLE_VERSION_CHECK": "1"}
    command = [ACT, event.name, *ACT_ON_HOST, "--action-offline-mode", f"--action-cache-path={folder}/actions"]
    command += ["--cache-server-addr=127.0.0.1", f"--cache-server-path={folder}/caches"]
    return time_command([*command, *shlex.split(os.environ.get("ACT_OPTIONS", ""))], tree.directory, env).elapsed


def split_phases(log: str, start_s: float, end_s: float) -> Profile:
    """Divide the time between two Unix times among the phases of the job with this log."""
    marks = [(start_s, "before the first step")]
    for stamp, post, action in STEP_START.findall(log):
        phase = "after the last step" if post else "in checkout and cache" if action else "in the project's commands"
        marks.append((datetime.fromisoformat(stamp).timestamp(), phase))
    profile: Profile = {}
    for (begin_s, phase), (next_s, _) in pairwise((*marks, (end_s, ""))):
        profile[phase] = profile.get(phase, 0.0) + next_s - begin_s
    return profile


@contextmanager
def serve_coterie(tree: WorkTree, home: Path, profiles: dict[Event, Profile], *, reuses: bool) -> Generator[Timer]:
    """Yield a timer from an event's webhook to its green status. Each event that runs a job gets a profile."""
    env = {name: value for name, value in os.environ.items() if not name.startswith(("COTERIE_", "GH_", "GITHUB_"))}
    with serve_webhooks(Installation(home, ROOT), {"isolation": "walled"}, env) as (forge, client, http):
        repo, git_dir = forge.state.push("acme/app", {"README": ""}), str(home / "git/acme/app.git")
        client.post(
            "/v1/repositories/add",
            {"location": f"{forge.url}/acme/app", "reuse_results": reuses},
            timeout_s=GIT_TIMEOUT_S,
        )

        def list_results(commit: str) -> set[str]:
            return {status["state"] for status in repo.statuses if status["sha"] == commit} - {"pending"}

        def time_event(event: Event) -> float:
            if event.name == "push":
                tree.git("push", "--quiet", "--force", git_dir, f"{event.commit}:refs/heads/main")
                for pull in repo.pulls[-1:]:
                    pull.update(state="closed", merged=True, merge_commit_sha=event.commit)
                send, repo.commit = partial(deliver_push, http, repo, repo.commit), event.commit
            else:
                number = len(repo.pulls) + 1
                tree.git("push", "--quiet", git_dir, f"{event.commit}:refs/pull/{number}/head")
                head, base = {"ref": f"change-{number}", "sha": event.commit}, {"ref": "main", "sha": repo.commit}
                repo.pulls.append(pull := {"number": number, "state": "open", "head": head, "base": base})
                send = partial(deliver, http, repo, event.name, {"action": "opened", "pull_request": pull})
            start_s = time.time_ns() / 1e9
            send()
            wait_until(lambda: bool(list_results(event.commit)), "a final status", TIMEOUT_S, 0.01)
            end_s, run = time.time_ns() / 1e9, client.runs(1)["runs"][0]["run"]
            log = b"".join(client.log(run, "test", None, follow=False)).decode(errors="replace")
            assert list_results(event.commit) == {"success"}, log
            if client.run(run)["jobs"][0]["reuse"] != "reused":
                profiles[event] = split_phases(log, start_s, end_s)
                time.sleep(PAUSE_S)
                wait_for_spares(home / "data")  # their preparation must not slow down the next contender
            return end_s - start_s

        yield time_event


def report(name: str, times: Mapping[Event, Mapping[str, float]], reused: set[Event]) -> Iterator[Figure]:
    means = {key: statistics.mean(row[key] for row in times.values()) for key in next(iter(times.values()))}
    figure = partial(Figure, what=f"{name}: mean without reuse", value=means["coterie"], unit="s")
    yield figure(goal=TIMES_LIMIT_MAX * means["limit"], floor=means["limit"], floor_is="a warm directory")
    yield figure(floor=means["clean"], floor_is="the commands alone, in a clean directory")
    if "act" in means:
        yield figure(goal=means["act"], floor=means["act"], floor_is="act on the host")
    merges = [event for event in times if event.name == "push"]
    reused_s = [times[event]["reuse"] for event in merges if event in reused]
    note = "a merge runs if the default branch lacks its cache"
    yield Figure(what=f"{name}: merges that ran no job", value=len(reused_s), unit=f"of {len(merges)}", note=note)
    assert reused_s, "no merge was reused: see docs/concepts/reuse.md for the jobs that always run"
    yield Figure(what=f"{name}: slowest of those", value=max(reused_s), unit="s", goal=REUSED_MERGE_S_MAX)


def replay(project: Path, count: int) -> Iterator[Figure]:
    [job] = yaml.safe_load((project / "replay.yml").read_text())["jobs"].values()
    scripts = [step["run"] for step in job["steps"] if "run" in step]
    [cache] = (step["with"] for step in job["steps"] if step.get("uses", "").startswith("actions/cache@"))
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="coterie-bench-")))
        tree, warm, clean = WorkTree.create(folder / "tree"), WorkTree(folder / "warm"), WorkTree(folder / "clean")
        profiles, not_reused = dict[Event, Profile](), dict[Event, Profile]()
        events = list(build_events(tree, project, job, count))
        for copy in (warm, clean):
            tree.git("worktree", "add", "--quiet", "--detach", str(copy.directory), events[0].commit)
        timers: dict[str, Timer] = {
            "limit": partial(time_limit, warm, scripts),
            "clean": partial(time_clean, clean, scripts, cache),
            **({"act": partial(time_act, tree, folder / "act")} if shutil.which(ACT) else {}),
            "coterie": stack.enter_context(serve_coterie(tree, folder / "plain", profiles, reuses=False)),
            "reuse": stack.enter_context(serve_coterie(tree, folder / "reuse", not_reused, reuses=True)),
        }
        times: dict[Event, dict[str, float]] = {}
        for number, event in enumerate(events, 1):
            times[event] = {name: timer(event) for name, timer in timers.items()}
            progress = ", ".join(f"{name} {seconds:.2f} s" for name, seconds in times[event].items())
            print(f"{project.name} {number}/{len(events)} {event.name}: {progress}", file=sys.stderr)
    del times[events[0]]  # it fills the caches
    yield from report(project.name, times, times.keys() - not_reused.keys())
    for phase in profiles[events[0]]:
        mean_s = statistics.mean(profiles[event][phase] for event in times)
        yield Figure(what=f"{project.name}: mean {phase}", value=mean_s, unit="s")


def measure(effort: Effort) -> Iterator[Figure]:
    if not (projects := os.environ.get("REPLAY_PROJECTS")):
        sys.exit("set REPLAY_PROJECTS to the clones to replay: see docs/contributing/benchmarks.md")
    for project in projects.split(":"):
        yield from replay(Path(project).resolve(), PULL_REQUESTS[effort])


if __name__ == "__main__":
    main(measure)
