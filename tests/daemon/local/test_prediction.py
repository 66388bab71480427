"""Tests what the dry run predicts from the steps of a job, on a machine that is described instead of probed."""

import socket
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import given, settings, strategies

from coterie.local.prediction.machine import Machine
from coterie.local.prediction.shell_commands import parse_script
from coterie.local.preflight import Capabilities, InspectedJob, find_obstacles
from coterie.runner.containers.engine import Engine
from coterie.runner.jobs.runner_settings import RunnerSettings
from coterie.sandbox.isolation.isolation import Confinement, Isolation
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata
from support.runner_harness import make_single_job_workflow

NO_ENGINE = "steps have no container engine in this machine's sandbox"
NO_SERVICES = "steps cannot start services"
FILES = {
    "ci/up.sh": '#!/usr/bin/env bash\n. ci/lib.sh\ncase "$1" in\n  a|b) docker ps ;;\n  (docker) : ;;\nesac',
    "ci/lib.sh": "bash ci/up.sh",
    "ci/tool.py": "#!/usr/bin/python3\ndocker = 1",
    "web/package.json": '{"scripts": {"up": "docker ps", "test": "echo docker"}}',
    "Makefile": "ENGINE ?= docker\nall: test\ntest:\n\t@echo docker\nup: image\nimage:\n\t@$(ENGINE) build .\n",
    "act/action.yml": """
inputs: {images: {default: 'false'}}
runs: {using: composite, steps: [{if: inputs.images == 'true', shell: bash, run: '${{ github.action_path }}/run'}]}
""",
    "web/Dockerfile": "FROM alpine\nRUN true",
    "web/new.Dockerfile": "FROM alpine\nRUN <<EOF\ntrue\nEOF",
    "uv/Dockerfile": "FROM alpine\nWORKDIR /app\nRUN --mount=type=cache,target=/c \\\n --mount=src=a,target=a true",
    "uv/compose.yml": "services: {app: {build: .}}",
    "uv/platforms.yml": """
services: {both: {build: {platforms: [linux/amd64, linux/amd64/v2]}}, arm: {platform: linux/arm64}}
""",
    "uv/inherited": "FROM golang\nRUN --mount=target=. tool --network=none",
    "uv/secret": "FROM alpine\nRUN --mount=type=secret,id=a,env=A true",
    "web/app.Dockerfile": "FROM alpine\nCOPY --chown=1 --parents . /",
    "web/compose.yml": """
x-app: &app {build: {dockerfile: app.Dockerfile}}
services: {app: {<<: *app}, db: {build: .}, tool: {profiles: [tools], build: {dockerfile: new.Dockerfile}}}
""",
    "ci/compose.yml": """
services: {a: {build: {secrets: [key]}}, b: {links: ["a:other"]}, c: {links: [a, "b:b"]}, d: {init: true}}
""",
    "ci/root.yml": "services: {a: {build: {privileged: true}}, b: {build: {privileged: false}}}",
    "act/run": "#!/bin/sh\ndocker ps",
}
Predict = Callable[..., list[str]]


@pytest.fixture
def predict(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Predict:
    """Return the problems of a job on a machine that has only bash and docker, and no overlay, engine or packages."""
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.setattr(Machine, "has_program", lambda _, name: name in ("bash", "docker"))
    monkeypatch.setattr("coterie.runner.containers.docker_client._SYSTEM_PLUGIN_DIRS", ())
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.setattr(Machine, "can_switch_users", False)
    monkeypatch.setattr(Machine, "podman_version", (4, 3, 1))

    def predict(
        steps: str, job: str = "", level: str = "landlock", on: str = "push", token_fix: str = "", **facts: object
    ) -> list[str]:
        machine = Machine(RunnerSettings(), "")
        vars(machine).update(_isolation=Isolation(Confinement(level)), packages={"curl"}, docker_error="", **facts)
        text = make_single_job_workflow(steps, job=job).replace("on: push", f"on: {on}", 1)
        plan = plan_workflow("ci.yml", text, event="push")
        submission = Submission(plan, "push", {}, {}, RunMetadata(ref="refs/heads/main"), {"ci.yml": text})
        capabilities = Capabilities(lambda _: (), False, (), machine, "", token_fix)
        obstacles = find_obstacles([InspectedJob("it", plan.jobs[0], submission)], capabilities, tmp_path)
        return [item.problem.rpartition(": ")[0] + "?" * item.is_conditional for item in obstacles]

    return predict


def run(script: str) -> str:
    return "- run: |\n" + "".join(f"    {line}\n" for line in script.splitlines())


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
    monkeypatch.setattr("coterie.local.prediction.step_obstacles._ALWAYS_PRESENT", ("make", "npm"))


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


def test_reports_missing_plugins_of_the_client(predict: Predict) -> None:
    steps = run("docker buildx build . && docker compose up")
    compose, buildx = (f"docker {name} is not installed on this machine" for name in ("compose", "buildx"))
    assert predict(steps, job_engine_remedy="") == [compose]
    assert predict(steps, level="host") == [buildx, compose]
    assert predict(run("docker scout cves"), job_engine_remedy="") == ["docker scout is not installed on this machine"]
    bake = "docker buildx bake is not available in the job's own engine"
    assert predict("- uses: docker/bake-action@v6", job_engine_remedy="") == [bake]
    assert predict("- uses: docker/setup-compose-action@v1\n" + steps, job_engine_remedy="") == []


@pytest.mark.parametrize("command", ["docker build .", "docker compose build"])
def test_reports_that_the_machines_docker_needs_buildx(predict: Predict, command: str) -> None:
    facts = {"level": "host", "has_docker_plugin": lambda name: name == "compose"}
    [problem] = predict(steps := run(f"cd uv; {command}"), **facts)
    assert "needs BuildKit" in problem
    assert predict(steps, level="host", has_docker_plugin=lambda _: True) == []
    assert predict(run("docker build web"), **facts) == []


def test_reports_a_service_that_is_not_in_the_engine_of_the_steps(predict: Predict) -> None:
    steps, job = run("docker exec ${{ job.services.db.id }} true"), "services: {db: {image: db}}"
    facts = {"job_engine_remedy": "", "check_container_options": lambda _: ""}
    [problem] = predict(steps, job, _restricted_engine=object(), **facts)
    assert "machine's Docker" in problem
    assert predict(steps, job, _restricted_engine=None, **facts) == []
    assert predict(run("docker exec other true"), job, _restricted_engine=object(), **facts) == []


def test_reports_a_broken_podman_for_steps(predict: Predict) -> None:
    assert predict(run("docker run app"), job_engine_remedy="", podman_version=()) == ["Podman fails on this machine?"]


def test_finds_a_plugin_where_the_job_would(predict: Predict, tmp_path: Path) -> None:
    (tmp_path / "cli-plugins").mkdir()
    (tmp_path / "cli-plugins/docker-compose").touch(0o755)
    assert predict(run("docker compose up"), level="host") == []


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
    assert predict(step % with_token, on="[push, workflow_call]") == []  # the caller may grant it
    for permissions in ("write-all", "{id-token: write}"):
        assert problem not in predict(step % with_token, f"permissions: {permissions}")


def test_reports_an_action_that_needs_its_default_token(predict: Predict) -> None:
    step = "- uses: docker/metadata-action@v5"
    assert predict(step, token_fix="set it") == ["GITHUB_TOKEN is empty"]
    assert predict(step) == []
    for extra in ("with: {github-token: other}", "continue-on-error: true"):
        assert predict(f"{step}\n  {extra}", token_fix="set it") == []


BUILD = "- uses: docker/build-push-action@v6\n  with: "


@pytest.mark.parametrize(
    ("steps", "problem"),
    [
        (run("docker container top web"), "docker top is not"),
        (run("docker run --device /dev/ptmx:/dev/a app"), "hides /dev/ptmx"),
        (run("docker run --device=/dev/missing0 app"), "has no /dev/missing0"),
        (run("docker run --device /dev/null --device /dev/tty$N app"), ""),
        (run("docker run --name a --net=host app; docker run --network container:a app"), "cannot join the network"),
        (run("docker run --name a app; docker run --network container:a app"), ""),
        (run("docker inspect -f '{{.NetworkSettings.IPAddress}}' db"), "IP address"),
        (run("docker image inspect -f '{{index .RepoDigests 0}}' app"), "registry's digest"),
        (run("docker swarm init"), "docker swarm init is not"),
        (run("docker run --pid host app"), "--pid host is not"),
        (run("docker run --link=db app"), "--link is not"),
        (run("docker build uv; docker run -u 65534 app"), ""),
        (run("cd uv; docker compose build"), ""),
        (run("cd uv; docker compose -f platforms.yml build both"), "several platforms"),
        (run("cd uv; docker compose -f platforms.yml up both"), ""),
        (run("cd uv; docker compose -f platforms.yml up arm"), "no emulator to run arm64"),
        (run("docker build -f uv/inherited uv"), ""),
        (run("docker build -f uv/secret uv"), "secret mount with `env`"),
        (run("docker run --user 100000:0 app"), "user ID 100000"),
        (run("cd ci; docker compose build"), "cannot build with `secrets`"),
        (run("cd ci; docker compose up --no-build a b"), "cannot have an alias"),
        (run("cd ci; docker compose up c"), ""),
        (run("docker compose -f ci/root.yml build a"), "cannot build with `privileged`"),
        (run("docker compose -f ci/root.yml build b"), ""),
        (run("cd ci; docker compose up d"), "init process"),
        (run("docker run --init app"), "init process"),
        (run('ID="$((BASE + 1000000))"; docker run -u "${ID}" app'), "user ID 1000000"),
        (run("export ID=1000 SIZE=1000000; docker run -u $ID app $SIZE"), ""),
        (run("docker network create public; docker network create private"), "network name private"),
        (run("docker ps -qf 'name=^/web$'"), "matches nothing"),
        (run("docker update --restart no web"), "docker update is not"),
        (run("docker build --check ."), "cannot check"),
        (run("docker run --platform linux/arm64 app"), "no emulator to run arm64"),
        (run("docker run --platform=linux/amd64 app"), ""),
        (run("cd web && docker compose up --wait"), "Dockerfile has --parents"),
        (run("docker compose -p build -f web/compose.yml build app"), "Dockerfile has --parents"),
        (run("docker compose --project-directory=web run tool"), "here-documents"),
        (run("cd web; docker compose up db; docker compose down"), ""),
        (run("docker compose -f Makefile up; docker compose -f web/package.json up; docker compose up"), ""),
        (run('docker run -u "$(id -u):$(id -g)" -v "$PWD:/src" app'), "cannot write to the subdirectories"),
        (run("docker run -u $UID -v $PWD:/src:ro -v data:/data app; docker run -u 70 -v $PWD:/src app"), ""),
        (run("cd web && docker build -f new.Dockerfile ."), "here-documents"),
        (run("docker buildx build --platform linux/amd64,linux/arm64 web"), "no emulator to build for arm64"),
        (BUILD + "{context: '{{defaultContext}}:web', file: new.Dockerfile}", "here-documents"),
        (BUILD + "{context: web, platforms: linux/arm/v7}", "no emulator to build for arm"),
        (BUILD + "{outputs: 'type=image,name=${{ steps.a.outputs.b }},push-by-digest=true'}", "by digest"),
        (BUILD + "{context: web, outputs: '${{ steps.a.outputs.b }}', platforms: '${{ steps.a.outputs.c }}'}", ""),
        (BUILD + "{context: web, outputs: 'type=${{ steps.a.outputs.b }}'}", ""),
        (BUILD + "{context: web, outputs: type=registry, platforms: linux/amd64/v2}", ""),
        (run('docker build $OPTIONS web && docker build "${ALL[@]}" && docker run app top'), ""),
        (run("docker build --platform linux/arm64 ci && docker build --help"), ""),
    ],
)
def test_reports_what_the_jobs_own_engine_lacks(predict: Predict, steps: str, problem: str) -> None:
    facts = {
        "podman_version": (4, 3, 1),
        "platforms": ["linux/amd64"],
        "runs_as_root": False,
        "has_container_init": False,
        "subordinate_id_count": 65536,
    }
    problems = predict(steps, job_engine_remedy="", has_docker_plugin=lambda _: True, **facts)
    assert [problem in found for found in problems] == [True] * bool(problem), problems


@pytest.mark.parametrize(
    ("lines", "problem"),
    [
        ("COPY --chmod=+x a /", "symbolic --chmod"),
        ("RUN cat >/a <<END\ntext\nEND", "here-documents"),
        ("ENV A=${B#v}", "variable modifier"),
        ("RUN --mount=target=/a,rw true", "writes to a bind mount"),
        ("COPY --link .npmrc* ./", ""),
        ("RUN --mount=type=cache,target=/c ls /c ${B#v}\nCOPY --chmod=755 a /cd\nFROM ${A:-debian}", ""),
    ],
)
def test_reports_what_podman_cannot_build(predict: Predict, tmp_path: Path, lines: str, problem: str) -> None:
    (tmp_path / "uv/Dockerfile").write_text(f"FROM alpine AS base\n{lines}")
    facts = {"podman_version": (4, 3, 1), "job_engine_remedy": "", "has_docker_plugin": lambda _: True}
    problems = predict(run("cd uv; docker compose build"), **facts)
    assert [problem in found for found in problems] == [True] * bool(problem), problems
    assert predict(run("docker build uv"), **facts) == problems


def test_the_options_of_a_service_have_the_limits_of_docker_run(predict: Predict) -> None:
    job = "services: {app: {image: app, options: --link db}}"
    [problem] = predict(run("true"), job, job_engine_remedy="", _restricted_engine=None)
    assert "--link is not available" in problem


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


def test_predicts_a_refused_container_option(predict: Predict) -> None:
    job, engine = "container: {image: a, options: --privileged}", Engine("docker", False, "1", False, frozenset())
    [problem] = predict(run("true"), job, _restricted_engine=engine)
    assert "'--privileged' is not allowed" in problem
    assert predict(run("true"), job, _restricted_engine=None) == []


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
    ("script", "job"),
    [
        ("true", "services: {db: {image: db, ports: ['PORT:5432', '99999:1']}}"),
        ("true", "services: {db: {image: db, options: '--publish=0.0.0.0:PORT:5432'}}"),
        ("docker run -p PORT:80 app", ""),
        ("docker compose up", ""),
    ],
)
def test_a_port_in_use_is_reported_on_a_shared_network(
    predict: Predict, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str, job: str
) -> None:
    facts = {"level": "host", "has_docker_plugin": lambda _: True, "_restricted_engine": None}
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = str(server.getsockname()[1])
        (tmp_path / "compose.yml").write_text(f"name: app\nservices: {{app: {{ports: ['{port}:80']}}}}")
        steps, job = run(script.replace("PORT", port)), job.replace("PORT", port)
        assert predict(steps, job, **facts) == [f"port {port} is in use on this machine?"]
        monkeypatch.setattr(Machine, "shares_network", False)
        assert predict(steps, job, **facts) == []


def test_a_compose_project_needs_a_name_without_a_sandbox(predict: Predict, tmp_path: Path) -> None:
    (tmp_path / "compose.yml").write_text("services: {db: {image: db}}")
    facts, steps = {"level": "host", "has_docker_plugin": lambda _: True}, run("docker compose up")
    [problem] = predict(steps, **facts)
    assert "share one Compose project" in problem
    for script in (
        "docker compose -p app up",
        "COMPOSE_PROJECT_NAME=app docker compose up",
        "cd uv; docker compose up",
    ):
        assert predict(run(script), **facts) == []
    for name in ("app", "${{ github.run_id }}"):
        assert predict(steps, f"env: {{COMPOSE_PROJECT_NAME: '{name}'}}", **facts) == []
    (tmp_path / ".env").write_text("COMPOSE_PROJECT_NAME=app")
    assert predict(steps, **facts) == []


def test_a_second_ignore_file_is_reported_for_compose(predict: Predict, tmp_path: Path) -> None:
    facts, steps = {"job_engine_remedy": "", "has_docker_plugin": lambda _: True}, run("cd uv; docker compose build")
    (tmp_path / "uv/Dockerfile.dockerignore").write_text("a")
    assert predict(steps, **facts) == []
    (tmp_path / "uv/.dockerignore").write_text("b")
    [problem] = predict(steps, **facts)
    assert "its own ignore file" in problem


@pytest.mark.parametrize(
    ("steps", "problem"),
    [
        (run("docker build uv; docker compose version"), ""),
        (run("docker build -f web/new.Dockerfile ."), "here-documents"),
        (run("DOCKER_BUILDKIT=1 docker build uv"), "asks for BuildKit"),
        ("- {run: docker build uv, env: {DOCKER_BUILDKIT: 1}}", "asks for BuildKit"),
        (run("docker buildx build uv"), "asks for BuildKit"),
    ],
)
def test_the_client_in_a_job_container_is_inspected(predict: Predict, steps: str, problem: str) -> None:
    problems = predict(steps, "container: docker", job_engine_remedy="")
    assert [problem in text for text in problems] == [True] * bool(problem), problems
