"""Benchmark of `coterie exec` beside xargs, GNU parallel, HyperQueue, TaskVine, rsync over SSH and release 0.7.0.

Each case gets new daemons of each release (`exec_machines.py`). The other programs get the same two cores, share a file
system and have no sandbox. HYPERQUEUE_PYTHON is an interpreter that has the package `hyperqueue`, and TASKVINE_PYTHON
one of conda-forge's `ndcctools`. CPU time and network traffic are those of the whole machine, which must be idle
otherwise. The start of the servers is excluded.
"""

import argparse
import compileall
import itertools
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench import exec_transfers
from bench.exec_comparison import CURRENT, RELEASE, Bench, compare, compare_with_true, get_hyperqueue_python
from bench.exec_machines import Machines, start_machines
from bench.figures import Effort, Figure, main
from bench.installations import ROOT, SOURCE_DIRS, Installation, install_versions
from coterie.actions.runner.spare_preparer import IDLE_S
from support.real_daemon import make_isolated_env

ROUNDS: Final = 3
QUICK_SCALE: Final = 0.01
TREE_FILE_BYTES: Final = 4096
COMPRESS: Final = 'xz -9e -T1 <"$1" | wc -c'
UV_SCRIPT: Final = """# /// script
# dependencies = ["lxml"]
# ///
import sys
from lxml import html
print(html.fromstring(f"<p>{sys.argv[1]}</p>").text)
"""
WORKTREES: Final = """
for item in $(cat "$2"); do
    git worktree add -q -b "$1/$item" ../worktree
    echo "$item" >>../worktree/000/0000.txt
    git -C ../worktree -c user.name=me -c user.email=me@example.org -c gc.auto=0 commit -qam "$item"
    git worktree remove ../worktree
done
"""
Cases = Mapping[str, Callable[[Bench], Iterator[Figure]]]


def measure_short(bench: Bench) -> Iterator[Figure]:
    count = bench.count(100)
    arguments = ("--each", bench.write_list(range(count)), "echo")
    yield from compare_with_true(bench, f"{count} short items", lambda machines: machines.exec(*arguments).wall_s, 2)


def measure_first_line(bench: Bench) -> Iterator[Figure]:
    count = bench.count(20_000)
    arguments = ("--each", bench.write_list(range(count)), "echo")

    def wait_for_line(machines: Machines) -> float:
        machines.settle()
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        env, start_s = make_isolated_env(bench.tree.with_name("home")), time.monotonic()
        with subprocess.Popen([*machines.exec_command, *arguments], cwd=bench.tree, env=env, **pipes) as process:
            line = process.stdout.readline()
            elapsed_s = time.monotonic() - start_s
            process.send_signal(signal.SIGINT)  # cancels the rest of the list
            _, errors = process.communicate()
        assert line == b"0\n", errors.decode()
        return elapsed_s

    yield from compare_with_true(bench, f"the first line of {count:,} items", wait_for_line, 3)


def measure_empty(bench: Bench) -> Iterator[Figure]:
    count = bench.count(20_000)
    what, items = f"{count:,} empty commands: CPU", bench.write_list(range(count))
    times_s = bench.measure_releases(lambda machines: machines.exec("--each", items, "/bin/true").cpu_s)
    xargs_s = bench.measure_peer("xargs", lambda: bench.run("xargs", "-P2", "-n1", "-a", items, "/bin/true").cpu_s)
    yield from compare(what, times_s, "xargs", xargs_s, 2.2)
    commands = [["/bin/true", str(item)] for item in range(count)]
    hyperqueue_s = bench.measure_peer(get_hyperqueue_python(), lambda: bench.run_hyperqueue(commands).cpu_s)
    yield from compare(what, times_s, "HyperQueue", hyperqueue_s, 1)


def measure_uneven(bench: Bench) -> Iterator[Figure]:
    items = bench.write_list([15 * bench.scale] * 4 + [0.25 * bench.scale] * 116)
    times_s = bench.measure_releases(lambda machines: machines.exec("--each", items, "sleep").wall_s)
    peer_s = bench.measure_peer("parallel", lambda: bench.run("parallel", "-j2", "-k", "-a", items, "sleep").wall_s)
    yield from compare("4 long items, then 116 short ones", times_s, "GNU parallel", peer_s, 1.1)


def measure_setup(bench: Bench) -> Iterator[Figure]:
    setup, items = f"sleep {5 * bench.scale}", bench.write_list([0.1 * bench.scale] * 200)
    times_s = bench.measure_releases(lambda machines: machines.exec("--setup", setup, "--each", items, "sleep").wall_s)
    script = f'{setup} && parallel -j2 -k -a "$0" sleep'
    peer_s = bench.measure_peer("parallel", lambda: bench.run("sh", "-c", script, items).wall_s)
    yield from compare("a set-up, and 200 items", times_s, "GNU parallel", peer_s, 1.2)


def _write_repository(bench: Bench) -> int:
    """Return the number of its files."""
    count = bench.count(5_000)
    for number in range(count):
        path = bench.tree / f"{number // 50:03}" / f"{number:04}.txt"
        path.parent.mkdir(exist_ok=True)
        path.write_text(Random(number).randbytes(TREE_FILE_BYTES // 2).hex())
    bench.run("sh", "-ec", "git init -q; git add .; git -c user.name=me -c user.email=me@example.org commit -qm first")
    return count


def measure_tree(bench: Bench) -> Iterator[Figure]:
    """A machine extracts a spare copy of the tree once it is idle, so a pause before the second run matters."""
    count = _write_repository(bench)
    arguments = ("--each", bench.write_list(range(bench.count(100))), "echo")
    with bench.start_releases() as releases:
        true_s = bench.alternate(releases, bench.measure_true)
        for when, pause_s in (("at once", 0.0), ("after a pause", IDLE_S + 1)):
            what = f"{count:,} unchanged files, {when}"
            for release, time_s in bench.alternate(releases, partial(_exec_again, pause_s, arguments)).items():
                yield from compare(what, {release: time_s}, "exec -- true", true_s[release], 4)


def _exec_again(pause_s: float, arguments: Iterable[str], machines: Machines) -> float:
    machines.exec(*arguments)
    time.sleep(pause_s)
    return machines.exec(*arguments).wall_s


def measure_program(bench: Bench) -> Iterator[Figure]:
    names = [f"{number:03}.dna" for number in range(bench.count(300))]
    bases = bytes(b"ACGT"[byte % 4] for byte in range(256))

    def compress(machines: Machines) -> float:
        for name in names:  # no machine may have them from an earlier round
            (bench.tree / name).write_bytes(os.urandom(1_000_000).translate(bases))
        return machines.exec("--each-file", "*.dna", "sh", "-c", COMPRESS, "sh").wall_s

    times_s = bench.measure_releases(compress)
    commands = [["sh", "-c", COMPRESS, "sh", name] for name in names]
    peer_s = bench.measure_peer(get_hyperqueue_python(), lambda: bench.run_hyperqueue(commands).wall_s)
    yield from compare(f"compressing {len(names)} files of 1 MB", times_s, "HyperQueue", peer_s, 1.1)


def measure_uv(bench: Bench) -> Iterator[Figure]:
    """Both have a warm cache, because each has run the list before."""
    if shutil.which("uv") is None:
        print("skipped the case uv, because that program is missing", file=sys.stderr)
        return
    count = bench.count(60)
    (bench.tree / "parse.py").write_text(UV_SCRIPT)
    items = bench.write_list(range(count))
    command = ("uv", "run", "--quiet", "--python", sys.executable, "parse.py")
    with bench.start_releases() as releases:
        for machines in releases.values():
            machines.exec("--each", items, *command)
        times_s = bench.alternate(releases, lambda machines: machines.exec("--each", items, *command).cpu_s)
    bench.run(*command, "0")
    peer_s = bench.measure_peer("parallel", lambda: bench.run("parallel", "-j2", "-k", "-a", items, *command).cpu_s)
    yield from compare(f"{count} items with uv run: CPU", times_s, "GNU parallel", peer_s, 1.3)


def measure_chunks(bench: Bench) -> Iterator[Figure]:
    size_mb = bench.count(200)

    def compress(machines: Machines) -> float:
        generator = Random()  # no machine may have the file from an earlier round
        words = [generator.randbytes(generator.randint(1, 5)).hex() for _ in range(5000)]
        with (bench.tree / "big.jsonl").open("w") as file:
            while file.tell() < size_mb * 1_000_000:
                file.write(
                    f'{{"id": {generator.getrandbits(32)}, "text": "{" ".join(generator.choices(words, k=100))}"}}\n'
                )
        return machines.exec("--each-chunk", "big.jsonl", "gzip").wall_s

    times_s = bench.measure_releases(compress)
    peer = ("parallel", "-j2", "-k", "--pipepart", "-a", "big.jsonl", "gzip")
    peer_s = bench.measure_peer("parallel", lambda: bench.run(*peer).wall_s)
    yield from compare(f"gzip on chunks of {size_mb} MB", times_s, "parallel --pipepart", peer_s, 1.4)


def measure_branches(bench: Bench) -> Iterator[Figure]:
    """The time of a whole run is divided among its items, so it includes the submission and the set-up."""
    count = _write_repository(bench)
    item_count = bench.count(100)
    items = bench.write_list(range(item_count))
    prefixes = (f"round-{number}" for number in itertools.count())
    edit = ("sh", "-c", 'echo "$1" >>000/0000.txt', "sh")
    times_s = bench.measure_releases(
        lambda machines: machines.exec("--branch", next(prefixes), "--each", items, *edit).cpu_s / item_count
    )
    peer_s = bench.repeat(lambda: bench.run("sh", "-ec", WORKTREES, "sh", next(prefixes), items).cpu_s)
    what = f"a branch of {count:,} files: CPU for each of {item_count} items"
    yield from compare(what, times_s, "git worktree", peer_s / item_count, 1)


def measure_million(bench: Bench) -> Iterator[Figure]:
    """Compare a list with one of a twentieth of its length. Each round has new daemons, whose peaks start low."""
    small, large = bench.count(50_000), bench.count(1_000_000)
    rounds = [_run_two_lists(bench, small, large) for _ in range(bench.rounds)]
    for figures in zip(*rounds, strict=True):
        yield sorted(figures, key=lambda figure: figure.value)[len(figures) // 2]


def _run_two_lists(bench: Bench, small: int, large: int) -> list[Figure]:
    with start_machines(bench.installations[CURRENT], bench.tree) as machines:
        client = machines.daemons[0].client
        small_cost, small_mb = machines.exec_with_peaks("--each", bench.write_list(range(small)), "echo")
        events_before = client.clock()["events"]
        large_cost, large_mb = machines.exec_with_peaks("--each", bench.write_list(range(large)), "echo")
        events = client.clock()["events"] - events_before
    what, linear_s = f"{large:,} items", small_cost.wall_s * large / small
    return [
        *compare(what, {CURRENT: large_cost.wall_s}, f"at the rate of {small:,} items", linear_s, 1.1),
        Figure(what=f"{what}: events in the clock", value=events, unit="", goal=99),
        *_compare_peaks(what, small_mb, large_mb),
    ]


def _compare_peaks(what: str, small_mb: Mapping[str, float], large_mb: Mapping[str, float]) -> Iterator[Figure]:
    for name, peak_mb in large_mb.items():
        growth_mb, note = peak_mb - small_mb[name], f"to {peak_mb:.0f} MB"
        yield Figure(what=f"{what}: growth of {name}", value=growth_mb, unit="MB", goal=100, note=note)


def measure_output(bench: Bench) -> Iterator[Figure]:
    """Compare the memory for one command's output with that for a tenth of it."""
    sizes_mb = bench.count(100), bench.count(1000)
    with start_machines(bench.installations[CURRENT], bench.tree) as machines:
        peaks_mb = [machines.exec_with_peaks("head", "-c", f"{size}MB", "/dev/urandom")[1] for size in sizes_mb]
    yield from _compare_peaks(f"{sizes_mb[1]} MB of output", *peaks_mb)


CASES: Final = {
    "short": measure_short,
    "first-line": measure_first_line,
    "empty": measure_empty,
    "uneven": measure_uneven,
    "setup": measure_setup,
    "tree": measure_tree,
    **exec_transfers.CASES,
    "program": measure_program,
    "uv": measure_uv,
    "chunks": measure_chunks,
    "branches": measure_branches,
    "million": measure_million,
    "output": measure_output,
}


def install(top: Path, with_release: bool) -> dict[str, Installation]:
    """Compile the sources as an installer does. Otherwise, PYTHONDONTWRITEBYTECODE would double a command's time."""
    current, release = install_versions(top, RELEASE)
    for source in (ROOT, top / "source") if with_release else (ROOT,):
        for name in SOURCE_DIRS:
            compileall.compile_dir(source / name, quiet=1)
    return {CURRENT: current, RELEASE: release} if with_release else {CURRENT: current}


def measure(cases: Cases, options: argparse.Namespace, effort: Effort) -> Iterator[Figure]:
    is_quick = effort is Effort.QUICK
    rounds = options.rounds or (1 if is_quick else ROUNDS)
    scale = options.scale or (QUICK_SCALE if is_quick else 1.0)
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as top:
        installations = install(Path(top), with_release=not options.skip_release)
        for case in options.cases or cases:
            with tempfile.TemporaryDirectory(dir=top) as directory:
                for name in ("tree", "home"):
                    Path(directory, name).mkdir()
                for figure in cases[case](Bench(installations, Path(directory, "tree"), rounds, scale)):
                    yield figure if scale == 1 else replace(figure, goal=None)  # the goals are for the full sizes


def run_cases(cases: Cases, description: str) -> None:
    parser = argparse.ArgumentParser(description=description, epilog="--quick means --rounds 1 --scale 0.01.")
    parser.add_argument("--cases", nargs="+", choices=cases, help="default: all")
    parser.add_argument("--rounds", type=int, help=f"report the median of this many (default: {ROUNDS})")
    parser.add_argument("--scale", type=float, help="multiply the sizes by this, and check no goals")
    parser.add_argument("--skip-release", action="store_true", help=f"do not measure {RELEASE}")
    own_options, shared_arguments = parser.parse_known_args()
    main(partial(measure, cases, own_options), shared_arguments)


if __name__ == "__main__":
    run_cases(CASES, __doc__)
