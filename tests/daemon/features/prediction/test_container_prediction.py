"""Tests what the dry run predicts about containers, image builds and Compose."""

import socket
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from coterie.actions.runner.containers.engine import Engine
from coterie.features.prediction.machine import Machine
from coterie.features.prediction.preflight import find_obstacles
from coterie_protocols.workflow.run_metadata import RunMetadata
from support.predictions import Predict, run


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


@pytest.mark.parametrize(
    ("job", "steps", "is_invalid"),
    [
        ("container: example.org/Acme/app", run("true"), True),
        ("services: {db: {image: 'db:'}}", run("true"), True),
        ("", "- uses: docker://Acme/app", True),
        ("container: Acme/app:${{ github.sha }}", run("true"), True),
        ("", run("docker build -t example.org/Acme/app:$TAG ."), True),
        ("", run("docker buildx build --tag=app:feature/x:1 ."), True),
        ("", run("docker image push example.org/Acme/app"), True),
        ("", run("docker run --rm -e A --name=B Acme/app"), True),
        ("", run("cd upper; docker compose up"), True),
        ("", run("docker build upper"), True),
        ("", run("docker run --cap-add SYS_ADMIN app; docker run $OPTIONS A app; docker run -e 'A B' app C"), False),
        ("", run("docker run -v $(pwd):/A -u `id -u`:`id -g` -e A=${{ github.sha }} -e B=$(cat A B) app"), False),
        ("", run("docker tag app app:feature/x"), True),
        ("", "- {uses: docker/build-push-action@v6, with: {tags: 'app,example.org/Acme/app'}}", True),
        ("", "- {uses: docker/build-push-action@v6, with: {tags: 'a:V1, ${{ steps.a.outputs.b }}'}}", False),
        ("", run("docker build -t $NAME -t a:{1,2} -t a:`date` -t Host:$PORT/a -f Dockerfile App"), False),
        ("", run("docker pull App || true; docker run -t app ECHO; docker pull --help"), False),
        ("", run("ls | xargs -I% docker push %; podman push app dir:/tmp/App"), False),
        ("container: docker://Example.org:5000/acme/app:RC1", run("true"), False),
        ("container: app:${{ github.sha }}", run("true"), False),
        ("""container: ${{ fromJSON('{"image":"app"}') }}""", run("true"), False),
    ],
)
def test_reports_an_invalid_image_name(predict: Predict, job: str, steps: str, is_invalid: bool) -> None:
    assert any("image name" in problem for problem in predict(steps, job, job_engine_remedy="")) == is_invalid


@pytest.mark.parametrize("api_url", ["", "https://git.example.org/api/v1"])
def test_reports_that_the_kind_of_a_forge_is_assumed(predict: Predict, monkeypatch, api_url: str) -> None:
    monkeypatch.setattr(
        "support.predictions.RunMetadata", partial(RunMetadata, server_url="https://git.example.org", api_url=api_url)
    )
    assert len(predict("- uses: docker/metadata-action@v5")) == (not api_url)


@pytest.mark.parametrize("shares_network", [False, True])
def test_reports_a_port_that_several_jobs_publish(predict: Predict, monkeypatch, shares_network: bool) -> None:
    def inspect_twice(jobs, *arguments):
        return find_obstacles([*jobs, replace(jobs[0], name="other")], *arguments)

    monkeypatch.setattr("coterie.features.prediction.published_ports._try_port", lambda port: None)
    monkeypatch.setattr(Machine, "shares_network", shares_network)
    check = partial(predict, run("true"), "services: {db: {image: db, ports: ['5432:5432']}}")
    assert check() == []
    monkeypatch.setattr("support.predictions.find_obstacles", inspect_twice)
    assert len(check()) == shares_network


def test_reports_a_broken_podman_for_steps(predict: Predict) -> None:
    assert predict(run("docker run app"), job_engine_remedy="", podman_version=()) == ["Podman fails on this machine?"]


def test_finds_a_plugin_where_the_job_would(predict: Predict, tmp_path: Path) -> None:
    (tmp_path / "cli-plugins").mkdir()
    (tmp_path / "cli-plugins/docker-compose").touch(0o755)
    assert predict(run("docker compose up"), level="host") == []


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


def test_predicts_a_refused_container_option(predict: Predict) -> None:
    job, engine = "container: {image: a, options: --privileged}", Engine("docker", False, "1", False, frozenset())
    [problem] = predict(run("true"), job, _restricted_engine=engine)
    assert "'--privileged' is not allowed" in problem
    assert predict(run("true"), job, _restricted_engine=None) == []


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


def test_a_here_document_has_no_instructions(predict: Predict, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text("FROM a\nCOPY <<END /a\nfrom PIL import Image\nUSER 99999999\nrun b\nEND\n")
    facts = {"podman_version": (5, 0), "platforms": ["linux/amd64"], "job_engine_remedy": ""}
    assert predict(run("docker build --platform linux/arm64 ."), **facts) == []
