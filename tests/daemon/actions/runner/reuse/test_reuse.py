"""A job runs for real as a pull request's, and a merge then takes its result only if every input is the same."""

import os
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any, Final
from unittest.mock import AsyncMock

import pytest
import trio

from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.actions.runner.built_in.action import ActionCall
from coterie.actions.runner.containers.engine import EngineFailed
from coterie.actions.runner.images.image_stores import StoredImage, open_job_stores
from coterie.actions.runner.images.images import predict_image_id
from coterie.actions.runner.jobs.contexts import JobAttempt
from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.actions.runner.reuse.job_inputs import find_gated_job, find_job_obstacle, find_readers
from coterie.actions.runner.runs.workflow_instance import RunValues
from coterie.cluster.runs.reuse import describe_reuse
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie_protocols.clock.op_decoding import parse_op_untrusted
from coterie_protocols.clock.op_encoding import op_to_value
from coterie_protocols.clock.op_limits import fit_to_limits
from coterie_protocols.clock.ops import Cache, Done
from coterie_protocols.clock.reuse import ReuseRecord
from coterie_protocols.errors import UserError
from coterie_protocols.results import NeedResult
from coterie_protocols.scheduling.runs.reruns import to_task_result
from coterie_protocols.scheduling.runs.reuse import find_run_obstacle
from coterie_protocols.workflow.authority.cache_scopes import format_cache_scope
from coterie_protocols.workflow.authority.privileged_jobs import find_artifact_reader, list_privileged_jobs
from support.container_engine import IMAGE, require_container_engine
from support.git_repository import WorkTree
from support.nightly import mark_nightly
from support.reuse_harness import CLAIM, GIT, MAIN, SETTINGS, Inputs, Machine, build, open_call
from support.runner_harness import (
    RUN,
    get_wall_ms,
    make_single_job_workflow,
)


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


READS: Final = {
    "sha": ("github.sha", "GitHub['SHA']", "github[format('s{0}', 'ha')]"),
    "ref": ("github.ref", "job.workflow_ref", "join(github.*)"),
    "actor": ("github.actor", "toJSON(github)"),
    "number": ("github.event.number", "toJSON(github.event)"),
    "labels": ("github.event.labels[0]", "join(github.event.labels.*)"),
    "variable": ("vars.level", "toJSON(vars)", "vars[env.NAME]"),
    "machine": ("runner.name",),
}
CHANGES: Final = {
    "sha": lambda inputs: inputs.with_git(sha="b" * 40),
    "ref": lambda inputs: inputs.with_git(ref=MAIN),
    "actor": lambda inputs: inputs.with_git(actor="bob"),
    "number": lambda inputs: replace(inputs, payload={**inputs.payload, "number": 2}),
    "labels": lambda inputs: replace(inputs, payload={**inputs.payload, "labels": ["b"]}),
    "variable": lambda inputs: replace(inputs, variables={"LEVEL": "2"}),
    "machine": lambda inputs: replace(inputs, settings=replace(inputs.settings, name="other")),
}
STEPS: Final = (
    '- run: \': "$X"\'\n  env: {X: "${{ %s }}"}',
    "- run: 'true'\n  if: \"(%s) == 'x'\"",
    "- run: 'true'\n  name: \"${{ %s }}\"",
    '- uses: ./local\n  with: {given: "${{ %s }}"}',
)
LOCAL_ACTION: Final = """- run: |
    mkdir local; tr '#' '$' > local/action.yml <<'END'
    inputs: {given: {}, token: {default: "#{{ github.token }}"}, implied: {default: "%s"}}
    runs: {using: composite, steps: []}
    END
- uses: ./local
"""


@pytest.mark.parametrize("seed", [0, 1, 5, *mark_nightly([2, 3, 4, *range(6, 70)])])
async def test_generated_pairs_that_differ_in_one_input(machine: Machine, seed: int) -> None:
    rng, read = Random(seed), list(READS)[seed % len(READS)]
    expression = rng.choice(READS[read])
    is_default = expression.lower().startswith("github") and seed % 2
    is_global = not is_default and expression.startswith(("github", "vars.")) and rng.random() < 0.5
    steps = LOCAL_ACTION % (f"#{{{{ {expression} }}}}" if is_default else "")
    steps += "" if is_default or is_global else rng.choice(STEPS) % expression
    env = f', GLOBAL: "${{{{ {expression} }}}}"' if is_global else ""
    inputs = build(steps, f"env: {{NAME: LEVEL{env}}}", "outputs: {answer: '42'}")
    await machine.provide(inputs)
    assert await machine.explain(inputs) == "reused"
    assert "differ" in await machine.explain(CHANGES[read](inputs))
    if expression == READS[read][0]:  # it reads nothing else
        for other in CHANGES.keys() - {read}:
            assert await machine.explain(CHANGES[other](inputs)) == "reused", other


@pytest.mark.slow
async def test_the_inputs_that_every_job_has(machine: Machine) -> None:
    first = "  first: {runs-on: any, steps: [{run: x}]}\n  it:"
    text = make_single_job_workflow("- run: 'true'", "env: {A: a}", "needs: first").replace("  it:", first)
    inputs = Inputs(text, needs={"first": NeedResult("success", {"x": "1"})})
    await machine.provide(inputs)
    for name, change in (
        ("tree", {"tree": "2"}),
        ("definition", {"workflow": text.replace("A: a", "A: b")}),
        ("definition", {"workflow": text.replace("    runs-on: any", "    runs-on: trusted")}),
        ("needs", {"needs": {"first": NeedResult("success", {"x": "2"})}}),
        ("machine settings", {"settings": replace(SETTINGS, env={**SETTINGS.env, "PASSWORD": "x"})}),
    ):
        assert (await machine.explain(inputs.merged(**change))).endswith(f"unknown: {name}")
    assert await machine.explain(inputs.merged()) == "reused"
    assert "debug logging" in await machine.explain(inputs.merged(variables={"ACTIONS_STEP_DEBUG": "true"}))


@pytest.mark.parametrize(
    ("steps", "reason"),
    [
        ("- run: cat $GITHUB_EVENT_PATH", "it read the event file"),
        ("- run: url=${GITHUB_API_URL%/api*}; exec 3<>/dev/tcp/127.0.0.1/${url##*:}; echo >&3; read <&3", "its token"),
        ("- run: 'false'\n  continue-on-error: true", "tolerated the failure"),
        ("- run: echo $GITHUB_REF", "unknown: github.ref"),
        ("- run: d=.g; mkdir -p ${d}it; touch ${d}it/x\n- run: echo ${{ hashFiles('**') }}", "github.ref, github.sha"),
        ("- run: false && docker run alpine || true", "containers"),
        ("- run: echo ['docker', 'run']", "containers"),
        ("- run: echo /usr/bin/podman run", "containers"),
        ("- run: 'true'\n  env: {COTERIE_REUSE: false}", "it sets COTERIE_REUSE"),
        ("- uses: actions/download-artifact@v4\n  with: {run-id: '7'}", "artifacts of another run"),
    ],
)
async def test_what_a_job_did_prevents_its_reuse(machine: Machine, steps: str, reason: str) -> None:
    await machine.provide(inputs := build(steps))
    assert reason in await machine.explain(inputs.merged())


@pytest.mark.slow
async def test_the_event_file_is_observed_in_a_sandbox(machine: Machine) -> None:
    settings = replace(SETTINGS, isolation=IsolationSettings("auto"))
    for script, obstacle in (("ls -l $GITHUB_EVENT_PATH", ""), ("cat $GITHUB_EVENT_PATH", "it read the event file")):
        done = await machine.provide(replace(build(f"- run: {script}"), settings=settings))
        assert done.reuse.obstacle == obstacle


@pytest.mark.parametrize(
    ("inputs", "step", "is_blocked", "paths"),
    [
        ({"submodules": "true", "token": "x"}, "__1", False, set()),
        ({}, "checkout", False, {"github.sha", "github.ref"}),
        *(({name: "0"}, "__1", True, set()) for name in ("fetch-depth", "Repository")),
        ({"ref": "main"}, "__1", True, {"github.sha", "github.ref"}),
    ],
)
def test_checkouts(inputs: dict[str, str], step: str, is_blocked: bool, paths: set[str]) -> None:
    trace = JobTrace(is_enabled=True)
    trace.record_action("actions/checkout", inputs, {"repository": "me/it", "sha": "a"}, step)
    trace.record_connection()
    assert (bool(trace.obstacle), trace.paths) == (is_blocked, paths)


@pytest.mark.parametrize(("script", "note"), [("true", "reused"), ("true || git fetch --deepen 1", "github.sha")])
async def test_only_a_job_that_may_deepen_a_merge_sees_its_parents(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, script: str, note: str
) -> None:
    module = "coterie.actions.runner.built_in.checkout"
    helper = AsyncMock(side_effect=lambda *arguments: {"has_extra_history": arguments[-1]["deepens"]})
    monkeypatch.setattr(f"{module}._run_checkout", helper)
    monkeypatch.setattr(f"{module}._copy_source", AsyncMock())
    monkeypatch.setattr("coterie.actions.runner.actions.built_in_call.ActionCall", _call_with_source)
    await machine.provide(inputs := build(f"- uses: actions/checkout@v4\n- run: '{script}'"))
    assert (await machine.explain(inputs.merged())).endswith(note)


def _call_with_source(**fields: Any) -> ActionCall:
    return ActionCall(**fields | {"source": Path("source.tar")})


HEAD: Final = "github.event.pull_request.head.sha"


@pytest.mark.parametrize(
    ("ref", "rest", "merge", "behind"),
    [
        (HEAD, "", "reused", "unknown: tree of the pull request's head"),
        (f"{HEAD} || github.sha", "", "reused", "unknown: tree of the pull request's head"),
        ("github.sha", "", "reused", "reused"),
        (f"{HEAD} || 'other'", "", "another ref or repository", "another ref or repository"),
        (HEAD, "  id: named", "unknown: github.ref, github.sha", "unknown: github.sha"),
        (HEAD, f"- run: echo ${{{{ {HEAD} }}}}", f"unknown: {HEAD}", f"unknown: {HEAD}"),
    ],
)
async def test_a_checkout_of_a_commit_with_the_same_tree(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, ref: str, rest: str, merge: str, behind: str
) -> None:
    monkeypatch.setattr("coterie.actions.runner.actions.action_step.run_built_in", check_out := AsyncMock())
    plain = build(f'- uses: actions/checkout@v4\n  with: {{ref: "${{{{ {ref} }}}}"}}\n{rest}')
    current, outdated = (replace(plain, payload={"pull_request": {"head": {"sha": sha}}}) for sha in "cd")
    await machine.provide(current.with_git(equivalent_head="c"))
    assert check_out.call_args_list[0].args[2] == {"ref": "c" if HEAD in ref else GIT.sha}
    assert (await machine.explain(plain.merged())).endswith(merge)
    assert (await machine.explain(outdated.with_git(sha="e" * 40))).endswith(behind)
    done = await machine.provide(replace(outdated, tree="2"))
    assert bool(done.reuse.obstacle) == (HEAD in ref)


@pytest.mark.parametrize(
    ("head", "job"),
    [
        ("env: {COTERIE_REUSE: false}", ""),
        ("", "env: {COTERIE_REUSE: 'false'}"),
        ("env: {KEY: '${{ secrets.KEY }}'}", ""),
        ("", "environment: staging"),
        ("permissions: {checks: write}", ""),
    ],
)
async def test_privileged_jobs_and_those_that_opt_out_record_no_inputs(machine: Machine, head: str, job: str) -> None:
    done = await machine.provide(build("- run: 'true'", head, job))
    assert done.reuse.note.startswith(("it sets COTERIE_REUSE", "it has a secret"))
    assert not done.reuse.inputs


@pytest.mark.parametrize(
    ("steps", "job"),
    [
        ("- run: 'true'", """env: ${{ fromJSON('{"COTERIE_REUSE":false}') }}"""),
        ("- run: echo COTERIE_REUSE=false >> $GITHUB_ENV\n- run: 'true'", ""),
        ((LOCAL_ACTION % "").replace("[]", "[{run: 'true', shell: sh, env: {COTERIE_REUSE: false}}]"), ""),
        pytest.param(
            "- run: 'true'",
            f"container: {{image: '{IMAGE}', env: {{COTERIE_REUSE: false}}}}",
            marks=pytest.mark.nightly,
        ),
    ],
    ids=["computed", "exported", "composite", "container"],
)
async def test_a_job_can_opt_out_while_it_runs(machine: Machine, steps: str, job: str) -> None:
    if job.startswith("container"):
        require_container_engine()
    await machine.provide(inputs := build(steps, job=job))
    assert (await machine.explain(inputs.merged())).endswith("it sets COTERIE_REUSE")


async def test_a_later_failure_outweighs_a_success(machine: Machine, tmp_path: Path) -> None:
    await machine.provide(inputs := build(f"- run: mkdir {tmp_path}/once", job="continue-on-error: ${{ false }}"))
    await machine.provide(replace(inputs, is_enabled=False), "failure")
    assert "the same job failed" in await machine.explain(inputs.merged())


@pytest.mark.slow
async def test_a_later_tolerated_failure_outweighs_a_success(machine: Machine, tmp_path: Path) -> None:
    await machine.provide(inputs := build(f"- run: mkdir {tmp_path}/once\n  continue-on-error: true"))
    await machine.provide(replace(inputs, is_enabled=False))
    assert "tolerated the failure" in await machine.explain(inputs.merged())


@pytest.mark.parametrize(("source", "reason"), [(None, "no source tree"), (CLAIM, "older release")])
def test_why_a_run_has_no_tree(source: object, reason: str) -> None:
    op: Any = SimpleNamespace(source=source, facts=None, event="push", placement="job", guarantee="")
    provenance: Any = SimpleNamespace(is_fork=False, is_fetched=True, is_shadow=False, tree="")
    assert reason in find_run_obstacle(op, provenance)


def test_an_older_workers_note_does_not_blame_the_poller() -> None:
    note = "a member with an older release started its run"
    expected = "not reused: a member had an older release when its run started"
    assert describe_reuse(ReuseRecord("ran", note=note, obstacle=note)) == expected


async def test_without_the_option_a_job_runs_and_names_its_twin(machine: Machine) -> None:
    first = await machine.provide(inputs := replace(build("- run: 'true'"), is_enabled=False))
    second = await machine.provide(inputs.merged())
    assert (second.reuse.state, second.reuse.source) == ("off", first.run)


@pytest.mark.needs_tool("node")
async def test_a_moved_tag_and_the_variables_that_javascript_reads(machine: Machine, tmp_path: Path) -> None:
    action = WorkTree.create(tmp_path / "mirrors/acme/action")
    code = "process.env.GITHUB_ACTOR; (command) => process.env[`GITHUB_${command}`]"  # as in @actions/core
    action.commit({"action.yml": "runs: {using: node16, main: a.js}", "a.js": code})
    settings = replace(SETTINGS, actions=ActionSources(mirrors=tmp_path / "mirrors"))
    await machine.provide(inputs := replace(build("- uses: acme/action@main"), settings=settings))
    assert await machine.explain(inputs.merged()) == "reused"
    assert (await machine.explain(inputs.with_git(actor="bob"))).endswith("github.actor")
    action.commit({"b.js": ""})
    assert (await machine.explain(inputs.merged())).endswith("action acme/action@main")


@pytest.mark.needs_tool("node")
async def test_a_command_in_the_environment_of_an_action(machine: Machine) -> None:
    steps = "- run: \"touch a.js; echo 'runs: {using: node16, main: a.js}' > action.yml\"\n- uses: ./\n"
    await machine.provide(inputs := build(steps + "  env: {COMMAND: echo $GITHUB_REF}"))
    assert (await machine.explain(inputs.merged())).endswith("unknown: github.ref")


@pytest.mark.nightly
async def test_a_command_in_the_environment_of_a_container(machine: Machine) -> None:
    require_container_engine()
    container = f"container: {{image: '{IMAGE}', env: {{COMMAND: echo $GITHUB_REF}}}}"
    await machine.provide(inputs := build("- run: eval $COMMAND\n  shell: sh", job=container))
    assert (await machine.explain(inputs.merged())).endswith("unknown: github.ref")


@pytest.mark.slow
async def test_a_range_that_selects_another_version(machine: Machine, tmp_path: Path) -> None:
    def install(version: str) -> None:
        (program := tmp_path / f"tools/node/{version}/x64/bin/node").parent.mkdir(parents=True)
        program.write_text(f"#!{sys.executable} -IS\nprint('v{version}')")
        program.chmod(0o755)
        program.parents[1].with_suffix(".complete").touch()

    install("99.1.0")
    settings = replace(SETTINGS, isolation=replace(SETTINGS.isolation, tool_caches=(tmp_path / "tools",)))
    inputs = replace(build("- uses: actions/setup-node@v4\n  with: {node-version: 99}"), settings=settings)
    await machine.provide(inputs)
    assert await machine.explain(inputs.merged()) == "reused"
    install("99.2.0")
    assert "the selected version of node" in await machine.explain(inputs.merged())


@pytest.mark.slow
async def test_caches(machine: Machine) -> None:
    inputs = build("- uses: actions/cache@v4\n  with: {path: deps, key: k}\n- run: echo 1 > deps")
    [saved] = (await machine.provide(inputs)).caches
    on_main = replace(saved, scope=saved.scope.replace(GIT.ref, MAIN))
    assert "lacks a cache" in await machine.explain(inputs.merged(caches=(saved,)))
    assert await machine.explain(inputs.merged(caches=(on_main,))) == "reused"
    machine.results.clear()
    await machine.provide(replace(inputs, caches=(saved,)))
    other_content = replace(on_main, blob=machine.blobs.put(b"other"))
    assert "cannot restore" in await machine.explain(inputs.merged(caches=(saved, other_content)))
    assert await machine.explain(inputs.merged(caches=(on_main,))) == "reused"


SAVE_CACHE = "- uses: actions/cache@v4\n  with: {path: deps, key: k}"


@pytest.mark.slow
async def test_a_job_that_failed_to_save_a_cache_runs_again(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(self, path):
        raise UserError("the quota is used up")

    monkeypatch.setattr("coterie.node.peer.artifact_store.BlobArtifactStore.put_file", fail)
    assert not (await machine.provide(inputs := build(f"{SAVE_CACHE}\n- run: echo 1 > deps"))).caches
    assert "failed to save a cache" in await machine.explain(inputs.merged())


async def test_a_cache_without_files_does_not_prevent_reuse(machine: Machine) -> None:
    assert not (await machine.provide(inputs := build(SAVE_CACHE))).caches
    assert await machine.explain(inputs.merged()) == "reused"


@pytest.mark.needs_tool("node")
@pytest.mark.parametrize("commits", [False, True])
async def test_a_cache_that_the_toolkit_reserves(machine: Machine, tmp_path: Path, commits: bool) -> None:
    script = """const {ACTIONS_CACHE_URL: url, ACTIONS_RUNTIME_TOKEN: token} = process.env;
    const headers = {authorization: `Bearer ${token}`, connection: "close", "content-range": "bytes 0-0/*"};
    const send = (method, path, body) => fetch(`${url}_apis/artifactcache/caches${path}`, {method, headers, body});
    send("POST", "", '{"key": "k", "version": "1"}').then((it) => it.json()).then(async ({cacheId}) => {
      await send("PATCH", `/${cacheId}`, "x");
      if (COMMITS) await send("POST", `/${cacheId}`, '{"size": 1}');
    });""".replace("COMMITS", str(int(commits)))
    action = WorkTree.create(tmp_path / "mirrors/acme/action")
    action.commit({"action.yml": "runs: {using: node16, main: a.js}", "a.js": script})
    settings = replace(SETTINGS, actions=ActionSources(mirrors=tmp_path / "mirrors"))
    await machine.provide(inputs := replace(build("- uses: acme/action@main"), settings=settings))
    assert ("lacks a cache" if commits else "failed to save a cache") in await machine.explain(inputs.merged())


@pytest.mark.slow
async def test_a_cache_counts_only_under_the_key_that_was_found(machine: Machine) -> None:
    saves = build("- run: echo 1 > deps\n- uses: actions/cache/save@v4\n  with: {path: deps, key: tested}")
    [marker] = (await machine.provide(saves)).caches
    inputs = build("- uses: actions/cache/restore@v4\n  with: {path: deps, key: tested, lookup-only: true}")
    await machine.provide(replace(inputs, caches=(marker,)))
    same_content = replace(marker, key="other", scope=marker.scope.replace(GIT.ref, MAIN))
    assert "cannot restore" in await machine.explain(inputs.merged(caches=(same_content,)))


@pytest.mark.slow
async def test_a_lookup_that_would_find_another_cache(machine: Machine) -> None:
    saves = build("- run: echo 1 > baseline\n- uses: actions/cache/save@v4\n  with: {path: baseline, key: b-1}")
    [older] = (await machine.provide(saves.merged())).caches
    newer = replace(older, key="b-2", blob=machine.blobs.put(b"newer"))
    inputs = build("- uses: actions/cache/restore@v4\n  with: {path: baseline, key: b-}")
    for caches in ((), (older,)):
        machine.results.clear()
        await machine.provide(replace(inputs, caches=caches))
        assert await machine.explain(inputs.merged(caches=caches)) == "reused"
        assert "unknown: cache" in await machine.explain(inputs.merged(caches=(newer, *caches)))


@pytest.mark.parametrize(
    "script",
    [
        "env | grep main",
        "true; printenv > build-info",
        "name=GITHUB_$suffix",
        *("/usr/bin/env | sort", "env 2>&1 | sort", "env -u HOME > info", 'sh -c "env > info"', "sudo -E env | sort"),
        *("export -p > info", "declare -x | sort", "set | grep main", "printenv --null > info"),
        *("env \\\n  | sort", "env\t| sort", "sh -c 'env' | sort", "exec > info\nenv"),
        *("{ env; } | sort", "{\n  env # all\n  date\n} > info", "all=$(\n  printenv\n)", "(env && date) > info"),
    ],
)
def test_other_ways_to_read_the_ref(script: str) -> None:
    (trace := JobTrace(is_enabled=True)).record_program([script])
    assert trace.paths & {"github", "github.ref"}


@pytest.mark.parametrize(
    "script",
    [
        "digit show; git log; (set -e); export A=1 > /dev/null",
        "#!/usr/bin/env bash\nenv -u GITHUB_EVENT_PATH pnpm test | tee log",
        "groups = defaultdict(set)",
        *("env", "date\nprintenv\n", "env \\\n  A=1 \\\n  make | tee log", "set -e\nexport A=1\nmake | tee log"),
        "#!/usr/bin/env bash\npython -m venv env\nmake > log",
        "env A=1 make | tee log; go env | sort; cat .env >> $GITHUB_ENV",
    ],
)
def test_scripts_that_name_no_default_variable(script: str) -> None:
    (trace := JobTrace(is_enabled=True)).record_program([script])
    assert not trace.paths


def test_the_called_jobs_of_a_workflow_that_opts_out_always_run(machine: Machine) -> None:
    name = "./.github/workflows/a.yml"
    files = {
        "top": f"on: push\nenv: {{COTERIE_REUSE: false}}\njobs: {{call: {{uses: {name}}}}}",
        name: "on: workflow_call\njobs: {it: {runs-on: any, steps: [{run: x}]}}",
    }
    called = open_call(files)
    config = machine.jobs.build_config(JobAttempt(RUN, "call / it", 1, CLAIM), called.submission)
    request: Any = SimpleNamespace(job=called.submission.plan.jobs[0], config=config)
    assert find_job_obstacle(request, called, {}) == "it sets COTERIE_REUSE"


@pytest.mark.slow
async def test_outputs_and_artifacts_are_carried_unless_they_reach_a_privileged_job(machine: Machine) -> None:
    def add(inputs: Inputs, *jobs: str) -> Inputs:
        lines = (f"  job{number}: {{runs-on: any, steps: [{{run: x}}], {job}}}\n" for number, job in enumerate(jobs))
        return inputs.merged(workflow=inputs.workflow + "\n" + "".join(lines))

    await machine.provide(plain := build("- run: 'true'"))
    assert await machine.explain(add(plain, "environment: production")) == "reused"
    await machine.provide(outputs := build("- run: 'true'", job="outputs: {a: b}"))
    result = await machine.start(outputs.merged())
    assert (result.outputs, result.reuse.is_tainted) == ({"a": "b"}, False)
    assert (await machine.start(add(outputs, "needs: it"))).reuse.is_tainted
    assert await machine.explain(add(outputs, "environment: production")) == "reused"
    assert "job job1" in await machine.explain(add(outputs, "needs: it", "needs: job0, permissions: write-all"))
    assert "job job1" in await machine.explain(add(outputs, "needs: it", "permissions: write-all"))
    assert await machine.explain(replace(add(outputs, "needs: it", "permissions: write-all"), git=GIT)) == "reused"

    uploads = build("- run: touch f\n- uses: actions/upload-artifact@v4\n  with: {path: f}")
    done = await machine.provide(uploads)
    result = await machine.start(uploads.merged())
    assert (machine.store.added_artifacts, result.steps) == (done.artifacts, done.steps)
    assert result.reuse.is_tainted
    assert not (await machine.start(uploads)).reuse.is_tainted
    cache = Cache("k", "1", "me/it@" + GIT.ref, done.steps, 1)
    machine.receivers = (replace(done, task="later", caches=(cache,)),)
    assert "lacks a cache of the later job" in await machine.explain(uploads.merged())
    machine.receivers = ()
    assert "job job0" in await machine.explain(add(uploads, "environment: production"))
    assert "workflow a.yml" in await machine.explain(uploads.merged().with_git(artifact_reader="a.yml"))
    assert "default branch" in await machine.explain(uploads.with_git(ref="refs/heads/release"))
    assert "already has" in await machine.explain(uploads.merged(artifacts=done.artifacts))

    await machine.provide(downloads := replace(build("- uses: actions/download-artifact@v4"), artifacts=done.artifacts))
    assert await machine.explain(downloads.merged()) == "reused"
    other = replace(done.artifacts[0], blob=machine.blobs.put(b"other"))
    assert (await machine.explain(downloads.merged(artifacts=(other,)))).endswith("unknown: artifacts")
    machine.results[:] = [(done, GIT.ref)]
    machine.blobs.remove(done.artifacts[0].blob)
    assert "are gone" in await machine.explain(uploads.merged())


@pytest.mark.parametrize(
    ("step", "job", "is_tainted", "saves"),
    [
        ("run: 'true'", "needs: first", False, True),
        ("run: 'true'", "needs: first", True, False),
        ("uses: actions/download-artifact@v4", "env: {COTERIE_REUSE: false}", True, False),
        (f"uses: actions/download-artifact@v4\n  with: {{run-id: {RUN}}}", "", True, False),
        ("run: 'true'", "", True, True),
    ],
)
async def test_what_another_ref_produced_cannot_enter_a_cache(
    machine: Machine, step: str, job: str, is_tainted: bool, saves: bool
) -> None:
    steps = f"- {step}\n- run: touch deps\n- uses: actions/cache/save@v4\n  with: {{path: deps, key: k}}"
    text = build(steps, job=job).workflow.replace("  it:", "  first: {runs-on: any, steps: [{run: x}]}\n  it:")
    needs = {"first": NeedResult("success", {"x": "1"})} if "needs" in job else {}
    done = await machine.provide(Inputs(text, needs=needs).merged(is_run_tainted=is_tainted))
    assert (bool(done.caches), "so it saves no caches" in machine.log.text) == (saves, not saves)
    assert done.reuse.is_tainted == is_tainted  # a rerun can keep this result, but repeat the reused one


OTHER: Final = "runs-on: any, steps: [{run: x}]"


@pytest.mark.parametrize(
    "jobs",
    [
        [f"deploy: {{{OTHER}, needs: it, environment: production}}"],
        [f"deploy: {{{OTHER}, needs: it, if: always(), permissions: {{id-token: write}}}}"],
        [f"deploy: {{{OTHER}, needs: all, env: {{A: '${{{{ secrets.A }}}}'}}}}", f"all: {{{OTHER}, needs: it}}"],
        [
            f"deploy: {{{OTHER}, needs: each, environment: production}}",
            f"each: {{{OTHER}, needs: it, strategy: {{matrix: '${{{{ fromJSON(needs.it.outputs.a) }}}}'}}}}",
        ],
    ],
    ids=["direct", "always", "indirect", "deferred"],
)
async def test_a_job_that_gates_a_privileged_one_always_runs(machine: Machine, jobs: list[str]) -> None:
    await machine.provide(plain := build("- run: 'true'"))
    gate = replace(plain, workflow="\n  ".join((plain.workflow.rstrip(), *jobs)))
    assert await machine.explain(plain.merged()) == "reused"
    assert await machine.explain(gate.merged()) == await machine.explain(gate) == "it gates the privileged job deploy"


async def test_a_job_runs_unless_its_followers_are_known_to_be_unprivileged(machine: Machine) -> None:
    await machine.provide(inputs := build("- run: 'true'"))
    machine.find_follower.side_effect = ["the privileged job deploy", UserError("no member has it")]
    assert await machine.explain(inputs.merged()) == "it gates the privileged job deploy"
    assert (await machine.explain(inputs.merged())).endswith("are unreadable: no member has it")


@pytest.mark.parametrize(("job", "status"), [("permissions: write-all", "failure"), ("", "success")])
async def test_a_privileged_job_does_not_start_behind_a_reused_gate(machine: Machine, job: str, status: str) -> None:
    result = await machine.start(build("- run: 'true'", job=job).merged(reused_gate="the job test of run 1"))
    assert (result.status, "the job test of run 1 was reused" in result.reason) == (status, status == "failure")


async def test_the_result_of_a_release_that_did_not_observe_git(machine: Machine) -> None:
    done = await machine.provide(inputs := build("- run: 'true'"))
    older = {name: digest for name, digest in done.reuse.inputs.items() if name != "release of Coterie"}
    machine.results[:] = [(replace(done, reuse=replace(done.reuse, inputs=older)), GIT.ref)]
    assert (await machine.explain(inputs.merged())).endswith("unknown: release of Coterie")


async def test_a_job_that_has_become_privileged_does_not_start_in_a_tainted_run(machine: Machine) -> None:
    result = await machine.start(build("- run: 'true'", job="permissions: write-all").merged(is_run_tainted=True))
    assert (result.status, result.reason.endswith("rerun all jobs")) == ("failure", True)


@pytest.mark.needs_tool("node")
async def test_what_the_toolkit_finds_in_the_cache(machine: Machine, tmp_path: Path) -> None:
    script = """const {ACTIONS_CACHE_URL: url, ACTIONS_RUNTIME_TOKEN: token} = process.env;
    const headers = {authorization: `Bearer ${token}`, connection: "close"};
    require("http").get(`${url}_apis/artifactcache/cache?keys=k&version=1`, {headers}, (it) => it.resume());"""
    action = WorkTree.create(tmp_path / "mirrors/acme/action")
    action.commit({"action.yml": "runs: {using: node16, main: a.js}", "a.js": script})
    settings = replace(SETTINGS, actions=ActionSources(mirrors=tmp_path / "mirrors"))
    inputs = replace(build("- uses: acme/action@main"), settings=settings)
    of_branch = Cache("k", "1", format_cache_scope(GIT, GIT.ref), machine.blobs.put(b"files"), 5)
    of_main = replace(of_branch, scope=format_cache_scope(GIT, MAIN))
    await machine.provide(replace(inputs, caches=(of_branch,)))
    assert "cannot restore" in await machine.explain(inputs.merged(caches=(of_branch,)))
    assert await machine.explain(inputs.merged(caches=(of_main,))) == "reused"
    machine.results.clear()
    await machine.provide(inputs)
    assert "unknown: cache" in await machine.explain(inputs.merged(caches=(of_main,)))


@pytest.mark.nightly
@pytest.mark.parametrize("level", ["host", "auto"])
async def test_the_image_of_a_real_job_container(machine: Machine, level: str) -> None:
    engine, tag = require_container_engine().program, f"localhost/coterie-reuse-{os.urandom(4).hex()}:1"
    inputs = build("- run: 'true'\n  shell: sh", job=f"container: {tag}")
    inputs = replace(inputs, settings=replace(SETTINGS, isolation=IsolationSettings(level)))
    run = partial(trio.run_process, capture_stdout=True)
    await run([engine, "tag", IMAGE, tag])
    try:
        await machine.provide(inputs)
        assert await machine.explain(inputs.merged()) == "reused"
        await machine.provide(replace(inputs, tree="2"))  # it would get any layers that the first job has saved
        assert await machine.explain(inputs.merged(tree="2")) == "reused"
        await run([engine, "import", "-", tag], stdin=bytes(1024))
        assert (await machine.explain(inputs.merged(tree="2"))).endswith(f"unknown: image {tag}")
    finally:
        await run([engine, "rmi", tag])


def test_privileges_through_calls_and_other_workflows() -> None:
    job = "runs-on: any, steps: [{run: x}]"
    calls = "a: {uses: ./.github/workflows/a.yml}, b: {uses: ./.github/workflows/b.yml}"
    files = {
        "top": f"on: push\njobs: {{{calls}, missing: {{uses: x/y/.github/workflows/c.yml@v1}}}}",
        "./.github/workflows/a.yml": f"on: workflow_call\njobs: {{j: {{{job}}}}}",
        "./.github/workflows/b.yml": f"on: workflow_call\njobs: {{j: {{environment: e, {job}}}}}",
        "follower": f"on: {{workflow_run: {{workflows: [ci]}}}}\njobs: {{j: {{{job}}}}}",
    }
    assert list_privileged_jobs("top", files, "github", writes=False) == ["b", "missing"]
    assert find_artifact_reader(files) == "follower"


@pytest.mark.parametrize(
    ("call", "deploy", "readers"),
    [
        ("", "needs: call, environment: e", ("deploy", "deploy")),
        ("", "environment: e", ("", "deploy")),
        ("permissions: write-all", "", ("", "call / it")),
    ],
)
def test_what_a_called_job_can_reach(call: str, deploy: str, readers: tuple[str, str]) -> None:
    name, job = "./.github/workflows/a.yml", "runs-on: any, steps: [{run: x}]"
    files = {
        "top": f"on: push\njobs: {{call: {{uses: {name}, {call}}}, deploy: {{{job}, {deploy}}}}}",
        name: f"on: workflow_call\njobs: {{it: {{{job}}}}}",
    }
    called = open_call(files)
    found = find_readers(called, called.submission.plan.jobs[0], {})
    assert tuple(reader.removeprefix("the privileged job ") for reader in found) == readers


def test_a_stored_token_makes_the_jobs_of_a_caller_privileged() -> None:
    name, job = "./.github/workflows/a.yml", "runs-on: any, steps: [{run: x}]"
    files = {
        "top": f"on: push\njobs: {{call: {{uses: {name}}}, publish: {{{job}, needs: call}}}}",
        name: f"on: workflow_call\njobs: {{it: {{{job}}}}}",
    }
    called = open_call(files)
    assert find_gated_job(called, called.submission.plan.jobs[0], {}) == ""
    called.parent[0].values = RunValues({"": {"GITHUB_TOKEN": "stored"}})
    assert find_gated_job(called, called.submission.plan.jobs[0], {}) == "the privileged job publish"


async def test_a_tag_matches_only_an_image_that_the_job_would_not_pull(tmp_path: Path) -> None:
    async def find_nothing(*_: str) -> str:
        raise EngineFailed("no such image")

    engine: Any = SimpleNamespace(is_podman=True, query=find_nothing)
    async with open_job_stores(tmp_path, ["branch"], tmp_path / "job", saves=True) as stores:
        stores.shared.record("redis:7", StoredImage("fresh", get_wall_ms()))
        stores.shared.record("redis:6", StoredImage("stale", 0))
        stores.private.record("acme/db:1", StoredImage("of-the-branch", get_wall_ms()))
    names = "redis:7", "redis:6", "acme/db:1"
    assert [await predict_image_id(engine, tmp_path, ["main"], name) for name in names] == ["fresh", "", ""]


def test_a_record_that_is_malformed_or_too_large_is_dropped() -> None:
    done = Done(RUN, "it", 1, CLAIM, "success", {}, None, 0, 0, "")
    assert parse_op_untrusted({**op_to_value(done), "reuse": {"state": 7}}) == done
    large = ReuseRecord("ran", inputs={f"{number:500}": "x" for number in range(100)})
    assert fit_to_limits(replace(done, reuse=large)) == done


def test_a_rerun_keeps_the_taint_of_a_result() -> None:
    done = Done(RUN, "it", 1, CLAIM, "success", {}, None, 0, 0, "", reuse=ReuseRecord("reused", RUN, is_tainted=True))
    assert to_task_result(parse_op_untrusted(op_to_value(done))).reuse == done.reuse
    assert to_task_result(replace(done, reuse=ReuseRecord("ran", inputs={"tree": "1"}))).reuse is None
    ran = replace(done, reuse=ReuseRecord("ran", inputs={f"{item:500}": "x" for item in range(100)}, is_tainted=True))
    assert to_task_result(ran).reuse == fit_to_limits(ran).reuse == ReuseRecord("ran", is_tainted=True)
