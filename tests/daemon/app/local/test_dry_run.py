"""Tests which jobs a dry run lists as skipped when the outputs of other jobs are not known yet."""

from pathlib import Path
from textwrap import indent

import pytest

from support.cli_runner import run_command

STEPS = "steps: [run: 'true']"
JOB = f"runs-on: ubuntu-latest, {STEPS}"
PREPARE = f"prepare: {{{JOB}, outputs: {{value: '${{{{ steps.s.outputs.value }}}}'}}}}"
VALUE = "needs.prepare.outputs.value"
CALL = "needs: prepare, uses: ./.github/workflows/called.yml"
INTERFACE = """
on:
  workflow_call:
    inputs: {text: {type: string}, flag: {type: boolean}, count: {type: number}, enabled: {type: boolean}}
    secrets: {key: {required: false}}
"""
UNKNOWN_TEXT = f"call: {{{CALL}, with: {{text: '${{{{ {VALUE} }}}}'}}}}"


@pytest.fixture(autouse=True)
def _tree(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (tmp_path / "tree/.github/workflows").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "tree")


def write(jobs: str, called: str, header: str = "") -> None:
    for name, start, text in (
        ("ci", "on: push", f"{PREPARE}\n{jobs}"),
        ("called", INTERFACE + header, called),
        ("nested", INTERFACE, f"leaf: {{if: inputs.flag, {JOB}}}"),
    ):
        Path(f".github/workflows/{name}.yml").write_text(f"{start}\njobs:\n{indent(text, '  ')}\n")


def forecast(capsys: pytest.CaptureFixture[str], *arguments: str) -> dict[str, bool]:
    result = run_command(capsys, "workflow", "run", *(arguments or ("ci.yml",)), "--dry-run", "--json")
    assert result.code == 0, result.err
    return {job["id"]: job["runs"] for job in result.json()["jobs"]}


@pytest.mark.parametrize(
    "inputs",
    [
        f"with: {{text: '${{{{ {VALUE} }}}}', flag: '${{{{ fromJSON({VALUE}) }}}}'}}",
        f"with: {{TEXT: 'v${{{{ {VALUE} }}}}', flag: '${{{{ {VALUE} == 1 }}}}', "
        f"count: '${{{{ fromJSON({VALUE}) }}}}'}}",
        f"with: {{text: '${{{{ toJSON(needs) }}}}', flag: '${{{{ NEEDS.Prepare.outputs.value == 1 }}}}'}}, "
        f"secrets: {{key: '${{{{ fromJSON({VALUE}).key }}}}'}}",
        f"strategy: {{matrix: '${{{{ fromJSON({VALUE}) }}}}'}}, "
        "with: {text: '${{ matrix.text }}', flag: '${{ matrix.flag }}'}",
    ],
)
def test_unknown_inputs_skip_no_called_job(capsys: pytest.CaptureFixture[str], inputs: str) -> None:
    called = f"""
condition: {{if: inputs.flag && inputs.text == 1, {JOB}}}
matrix: {{strategy: {{matrix: {{n: '${{{{ fromJSON(inputs.text) }}}}'}}}}, {JOB}}}
label: {{runs-on: '${{{{ inputs.text }}}}', {STEPS}}}
nested: {{uses: ./.github/workflows/nested.yml, with: {{flag: '${{{{ inputs.text == 1 }}}}'}}}}
disabled: {{if: inputs.enabled, {JOB}}}
"""
    header = "concurrency: ${{ fromJSON(inputs.text) }}"
    write(f"call: {{{CALL}, {inputs}}}\nlast: {{needs: call, {JOB}}}", called, header)
    jobs = forecast(capsys)
    assert [name.rpartition(" ")[2] for name, runs in jobs.items() if not runs] == ["disabled"]
    assert len(jobs) == 9


def test_unknown_outputs_of_a_call_skip_nothing(capsys: pytest.CaptureFixture[str]) -> None:
    outputs = "    outputs: {value: {value: '${{ fromJSON(jobs.prepare.outputs.value).a }}'}}"
    write(f"call: {{{CALL}}}\nlast: {{needs: call, if: needs.call.outputs.value, {JOB}}}", PREPARE, outputs)
    assert forecast(capsys) == dict.fromkeys(("prepare", "call", "call / prepare", "last"), True)


def test_jobs_that_may_be_skipped_do_not_supersede_each_other(capsys: pytest.CaptureFixture[str]) -> None:
    calls = "\n".join(f"call{n}: {{{CALL}, if: {VALUE} == {n}}}" for n in range(3))
    write(calls, f"deploy: {{{JOB}}}", "concurrency: {group: deploy, cancel-in-progress: true}")
    assert all(forecast(capsys).values())


def test_a_skipped_dependency_skips_a_job_whatever_the_outputs(capsys: pytest.CaptureFixture[str]) -> None:
    jobs = f"""
never: {{if: false, {JOB}}}
after: {{needs: [prepare, never], if: {VALUE}, {JOB}}}
anyway: {{needs: [prepare, never], if: always() && {VALUE}, {JOB}}}
"""
    write(jobs, PREPARE)
    assert forecast(capsys) == {"prepare": True, "never": False, "after": False, "anyway": True}


def test_the_reason_names_the_job_that_decides(capsys: pytest.CaptureFixture[str]) -> None:
    write(UNKNOWN_TEXT, f"deploy: {{if: inputs.text, {JOB}}}")
    lines = run_command(capsys, "workflow", "run", "ci.yml", "--dry-run").lines
    assert any("call / deploy" in line and "if inputs.text: evaluated after prepare" in line for line in lines)


def test_a_resumed_run_does_not_trust_outputs_inside_a_stale_call(capsys: pytest.CaptureFixture[str]) -> None:
    jobs = """
broken: {runs-on: ubuntu-latest, steps: [run: 'false']}
call: {needs: broken, if: always(), uses: ./.github/workflows/called.yml}
"""
    write(jobs, f"{PREPARE}\ndeploy: {{needs: prepare, if: {VALUE}, {JOB}}}")
    assert run_command(capsys, "workflow", "run", "ci.yml", "--isolation", "host").code == 1
    assert forecast(capsys, "--resume", "last")["call / deploy"]


def test_a_fallback_does_not_stand_in_for_an_unknown_label(capsys: pytest.CaptureFixture[str]) -> None:
    call = f"""call: {{{CALL}, with: {{text: "${{{{ {VALUE} || 'windows-latest' }}}}"}}}}"""
    write(call, f"test: {{runs-on: '${{{{ inputs.text }}}}', {STEPS}}}")
    assert forecast(capsys) == {"prepare": True, "call": True, "call / test (...)": True}


def test_act_lists_the_same_jobs(capsys: pytest.CaptureFixture[str]) -> None:
    write(UNKNOWN_TEXT, f"deploy: {{if: inputs.text, {JOB}}}")
    lines = run_command(capsys, "act", "-n").lines
    assert any("runs" in line and "call / deploy" in line for line in lines)
