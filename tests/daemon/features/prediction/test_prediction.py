"""Tests what the dry run predicts from the steps of a job."""

import time
from pathlib import Path

import pytest
from hypothesis import given, settings, strategies

from coterie.features.prediction.shell_commands import parse_script
from support.predictions import Predict, run

NO_ENGINE = "steps have no container engine in this machine's sandbox"
NO_SERVICES = "steps cannot start services"


@pytest.mark.parametrize(
    "script",
    [
        *("docker ps", "cd x && A=1 sudo -E timeout 5m docker ps", 'id="$(docker create x)"', "echo `docker ps`"),
        *(
            "cat <<'EOF' | docker build -\nFROM x\nEOF",
            "cat <<-EOF\n\tit's\n\tEOF\ndocker ps",
            "ls |\n  xargs -r docker rm",
        ),
        *("for i in 1 2; do docker ps; done", "until docker ps; do :; done", "docker ps || { echo no; exit 1; }"),
        *(
            "bash -ec 'docker ps'",
            "diff <(docker ps) x",
            "echo $# a#b ${#x} $((1<<2))\n\\\n docker ps",
            "(docker ps) 2>&1",
        ),
        *(
            "make -j2 up",
            "cd web && npm run up",
            "sh $GITHUB_WORKSPACE/act/run",
            "if true; then :; fi; docker compose up",
        ),
    ],
)
def test_finds_a_call(predict: Predict, script: str) -> None:
    assert predict(run(script)) == [NO_ENGINE]


@pytest.mark.parametrize(
    "script",
    [
        'if [ "$A" ]; then\n docker ps\nfi',
        "f() { docker ps; }",
        "[[ -f a && -f b ]] && docker ps",
        "ls || docker ps",
        "./ci/up.sh",
    ],
)
def test_marks_a_conditional_call(predict: Predict, script: str) -> None:
    assert predict(run(script)) == [f"{NO_ENGINE}?"]


@pytest.mark.parametrize(
    "script",
    [
        *("# docker ps", "ls # ; docker ps", "echo docker", "echo 'a; docker ps'", 'echo "a\ndocker ps"', "ls >docker"),
        *(
            "cat <<EOF >x\ndocker ps\nEOF",
            "command -v docker",
            "which docker || exit 0\ndocker ps",
            "docker ps | cat || true",
        ),
        *(
            "if docker info; then :; fi",
            "docker() { :; }\ndocker ps",
            "a=(\n docker\n helm\n)",
            "for a in docker; do :; done",
        ),
        *(
            "case $a in\n docker) ;;\n helm | go) ;;\nesac",
            "docker --version",
            "ci/tool.py",
            "make",
            "make up ENGINE=true",
        ),
        *("cd web && npm test || :", "sh ../../etc/profile", "curl -o /usr/local/bin/helm x || :\nhelm version"),
    ],
)
def test_raises_no_false_alarm(predict: Predict, script: str) -> None:
    assert predict(run(script)) == []


@pytest.fixture(autouse=True)
def _ignore_build_tools(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.features.prediction.step_obstacles._ALWAYS_PRESENT", ("make", "npm"))


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ("if: runner.os != 'Linux'", []),
        ("if: \"matrix.db == 'mysql' && steps.a.outputs.b\"", []),
        ("if: \"startsWith(github.ref, 'refs/tags/') || env.PUSH == 'yes'\"", []),
        ("if: failure()", []),
        ("continue-on-error: true", []),
        ("if: always() && matrix.db", [NO_ENGINE]),
        ("if: hashFiles('Dockerfile')", [f"{NO_ENGINE}?"]),
        ("if: env.SET_BY_A_STEP", [f"{NO_ENGINE}?"]),
    ],
)
def test_evaluates_what_is_known_of_a_condition(predict: Predict, fields: str, expected: list[str]) -> None:
    assert predict(f"- run: docker ps\n  {fields}", "strategy: {matrix: {db: [sqlite]}}\nenv: {PUSH: 'no'}") == expected


def test_follows_actions_with_their_inputs(predict: Predict) -> None:
    assert predict("- uses: ./act") == []
    assert predict("- uses: ./act\n- {uses: ./act, with: {images: true}}") == [NO_ENGINE]
    assert predict("- uses: docker/login-action@v3") == [NO_ENGINE]


@pytest.mark.parametrize(
    ("action", "with_token", "with_key"),
    [
        ("hashicorp/vault-action", "method: jwt", "method: jwt, jwtPrivateKey: a"),
        ("google-github-actions/auth", "workload_identity_provider: a", "credentials_json: a"),
        ("Azure/login", "client-id: a", "creds: a"),
    ],
)
def test_reports_a_login_without_the_permission(predict: Predict, action: str, with_token: str, with_key: str) -> None:
    problem = "a login needs an OpenID Connect token, which the job may not request"
    step = f"- uses: {action}@v3\n  with: {{%s}}"
    assert predict(step % with_token) == [problem]
    assert predict(step % with_key) == []
    unavailable = "OpenID Connect tokens (id-token: write) are not available"
    assert predict(step % with_token, on="[push, workflow_call]") == [unavailable]  # the caller may grant it
    for permissions in ("write-all", "{id-token: write}"):
        assert problem not in predict(step % with_token, f"permissions: {permissions}")


def test_reports_an_action_that_needs_its_default_token(predict: Predict) -> None:
    step = "- uses: docker/metadata-action@v5"
    assert predict(step, token_fix="set it") == ["GITHUB_TOKEN is empty"]
    assert predict(step) == []
    for extra in ("with: {github-token: other}", "continue-on-error: true"):
        assert predict(f"{step}\n  {extra}", token_fix="set it") == []


def test_only_an_earlier_step_installs_a_program(predict: Predict) -> None:
    setup, missing = "- uses: azure/setup-helm@v4\n", "helm is not installed on this machine"
    assert predict(setup + run("helm lint")) == []
    assert predict(run("helm lint") + setup) == predict(setup + "  if: false\n" + run("helm lint")) == [missing]
    assert predict("- uses: jdx/mise-action@v2\n" + run("helm lint")) == [f"{missing}?"]
    assert predict(run("helm lint"), "container: alpine") == []
    assert predict(run("docker ps"), "defaults: {run: {shell: 'nu {0}'}}") == ["nu is not installed on this machine"]


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("sudo apt-get -y install curl tree $MORE", ["steps cannot install tree"]),
        ("sudo -u postgres true", ["sudo cannot switch to the user postgres"]),
        ("sudo tee /etc/hosts", ["sudo cannot change system files?"]),
        ("sudo timedatectl set-timezone CET", []),
        ("sudo swapoff -a", ["sudo swapoff cannot change the machine from the sandbox?"]),
        ("sudo sysctl -w vm.max_map_count=9", ["sudo sysctl cannot change the machine from the sandbox"]),
        (
            "sudo systemctl start no-such.service",
            ["the service no-such.service is not installed on this machine", NO_SERVICES],
        ),
        ("sudo apt install no-such || :\nsudo service no-such start", [NO_SERVICES]),
        ("sudo rm -r build; sudo systemctl stop no-such", []),
    ],
)
def test_predicts_what_sudo_cannot_do(predict: Predict, script: str, expected: list[str]) -> None:
    assert predict(run(script)) == expected


_TOKENS = (
    *"'\"`\\$(){}<>|&;#\n a=",
    "<<",
    "$(",
    ";;",
    "if ",
    "fi ",
    "case ",
    " in ",
    "esac ",
    "do ",
    "then ",
    "[[ ",
    "for ",
)


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(strategies.lists(strategies.sampled_from(_TOKENS), max_size=30).map("".join))
def test_any_text_can_be_parsed(text: str) -> None:
    assert all(command.words for command in parse_script(text * 40).commands)


_MANY = 20_000
_DOUBLING_ACTION = "inputs: {a: {}}\nruns: {using: composite, steps: [{uses: ./act, with: {a: '%s'}}]}"


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("Makefile", f"V = {'x' * 10 * _MANY}\nall:\n\t{'$(V)' * _MANY}\n"),
        ("Makefile", f"{'a ' * 3 * _MANY}: {'b ' * 3 * _MANY}\n\t{'x' * 10 * _MANY}\n"),
        ("Makefile", f"all:\n\t{'make;' * (_MANY // 10)}\n" + "# a comment\n" * _MANY),
        ("act/run", f"sh -{'c' * 20 * _MANY}-"),
        ("act/run", f"cd {'a/' * 10 * _MANY}\n" + "cd a\n" * (_MANY // 4)),
        ("act/run", f"{'a|' * (_MANY // 4)}a ||{' ' * 20 * _MANY}b"),
        ("act/action.yml", _DOUBLING_ACTION % ("${{ inputs.a }}a" * 2)),
    ],
    ids=["variable", "rule", "recursive make", "option", "directory", "pipeline", "input"],
)
def test_a_file_cannot_multiply_the_work(predict: Predict, tmp_path: Path, name: str, text: str) -> None:
    (tmp_path / name).write_text(text)
    started_at = time.process_time()
    assert predict("- uses: ./act\n" + run("make; sh act/run x || :\ndocker ps")) == [NO_ENGINE]
    assert time.process_time() - started_at < 10  # minutes or gigabytes without the limits


@pytest.mark.parametrize(
    ("steps", "is_reported"),
    [
        ("- run: echo ${{ job.check_run_id }}", True),
        ("- {uses: me/it@v1, with: {id: \"${{ format('{0}', JOB['check_run_id']) }}\"}}", True),
        ("- {run: echo $ID, env: {ID: '${{ job.check_run_id }}'}}", True),
        ("- {if: job.check_run_id, run: echo}", True),
        ("- run: echo job.check_run_id ${{ job.status }} ${{ github.event.job.check_run_id }}", False),
        ("- {if: false, run: 'echo ${{ job.check_run_id }}'}", False),
    ],
)
def test_a_use_of_the_check_run_id_is_reported(predict: Predict, steps: str, is_reported: bool) -> None:
    assert predict(steps) == ["job.check_run_id is empty"] * is_reported


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("/usr/lib/postgresql/16/bin/initdb data", ["initdb refuses to run as root"]),
        ("uv run pytest", ["the server that pytest-postgresql starts refuses to run as root?"]),
        ("pg_ctl --version; uv tool install tox; cd web; pytest", []),
    ],
)
def test_programs_that_refuse_root(predict: Predict, tmp_path: Path, script: str, expected: list[str]) -> None:
    (tmp_path / "tox.ini").write_text("[testenv]\ndeps = pytest-postgresql")
    assert predict(run(script), runs_as_root=True) == expected
    assert predict(run(script), runs_as_root=False) == []


@pytest.mark.parametrize(
    "script",
    [
        "(cd web && ls); make up",
        'D="$(cd "$(dirname "$0")" && pwd)"; make up',
        "echo `cd web`; make up",
        "(cd ci); (cd web; (npm run up))",
        "cd web; echo $(npm run up)",
        "pushd web >/dev/null; pushd ../ci; popd; popd; make up",
        "cd web; cd -; make up",
        "make -f lines.mk",
        "make -f one-shell.mk",
    ],
)
def test_a_change_of_directory_ends_with_its_shell(predict: Predict, tmp_path: Path, script: str) -> None:
    (tmp_path / "lines.mk").write_text("all:\n\tcd web && ls # a comment\n\t$(MAKE) up\n")
    (tmp_path / "one-shell.mk").write_text(".ONESHELL:\nall:\n\tcd web\n\tnpm run up\n")
    assert predict(run(script)) == [NO_ENGINE]
