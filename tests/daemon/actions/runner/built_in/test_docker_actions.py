"""Tests the built-in Docker actions and `docker buildx` with the real Podman, Docker client and registry."""

import json
import re
from pathlib import Path
from urllib.request import Request, urlopen

import pytest

from coterie.actions.runner.built_in import load_built_in
from coterie.actions.runner.built_in.docker_lists import parse_items, parse_lines
from coterie.actions.runner.containers.platforms import NATIVE_PLATFORM, list_platforms
from coterie.actions.runner.job_helpers.buildx.options import Export, parse_options
from coterie_protocols.errors import UserError
from support.image_registry import PASSWORD, USER, serve_registry
from support.job_engine import NEEDS_JOB_ENGINE, SAVE_BUSYBOX, make_harness, run

pytestmark = NEEDS_JOB_ENGINE

DOCKERFILE = """
FROM scratch AS app
COPY --from=tools . /
COPY --link . /app
ARG GREETING
RUN --mount=type=secret,id=key test $(grep -c . /run/secrets/key) = 2 && echo "$GREETING" >/greeting
WORKDIR /work
RUN --mount=type=cache,target=cache,sharing=private --mount=source=file,target=file \\
    # a comment
    --mount=type=secret,id=key,target=key,required --mount=type=tmpfs,target=/t,size=1m \\
    test -d cache -a -f file -a -s key
ARG KEPT=/app
RUN --mount=type=cache,target="$KEPT" --mount=target=. --mount=src=file,dst=../greeting test -f file -a ! -e /app/file
RUN test -z "$(ls -A)" -a ! -e /t && ! ls -A / | grep mount
HEALTHCHECK CMD true
FROM app
RUN false
"""


async def test_builds_the_commit_and_pushes_it_with_the_login_of_a_step(tmp_path: Path) -> None:
    with serve_registry(tmp_path / "registry", has_login=True) as registry:
        image = f"{registry.address}/app"
        steps = f"""
- run: |
    {SAVE_BUSYBOX}
    touch web/uncommitted
    echo {PASSWORD} | docker login --username {USER} --password-stdin {registry.address}
- uses: docker/setup-qemu-action@v3
  with: {{platforms: sparc}}
- {{uses: docker/setup-buildx-action@v3, id: builder}}
- uses: docker/build-push-action@v6
  id: build
  with:
    builder: ${{{{ steps.builder.outputs.name }}}}
    context: "{{{{defaultContext}}}}:web"
    file: build/Dockerfile
    target: app
    push: true
    platforms: {NATIVE_PLATFORM}
    build-contexts: tools=/tmp/root
    tags: |
      {image}:1,{image}:2
      {image}
    labels: |
      description=One, two
      title=A "good" app
      json={{"a":"b","c":"d"}}
    build-args: GREETING=hello, you
    secrets: |
      "key=first-line
      second-line"
    cache-from: type=gha
    cache-to: type=gha,mode=max
- run: |
    test "$(ls -A)" = web
    test "$(docker run --rm $ID sh -c 'cat /greeting; ls -A /app' | xargs)" = "hello, you build file"
    docker inspect --format '{{{{.Config.Labels.description}}}}/{{{{.Config.Labels.title}}}}' {image}:2
    docker inspect --format '{{{{.Config.Labels.json}}}}' {image}
    podman inspect {image} | grep -q Healthcheck
    test $DIGEST = "${{{{ fromJSON(steps.build.outputs.metadata)['containerimage.digest'] }}}}"
    for tag in 1 2 latest; do
      curl --silent --head --user {USER}:{PASSWORD} {registry.address}/v2/app/manifests/$tag \\
        --header 'Accept: application/vnd.docker.distribution.manifest.v2+json' | grep -q $DIGEST
    done
  env: {{ID: "${{{{ steps.build.outputs.imageid }}}}", DIGEST: "${{{{ steps.build.outputs.digest }}}}"}}
"""
        harness = make_harness(tmp_path / "runner")
        files = {"web/build/Dockerfile": DOCKERFILE, "web/file": "", "web/.dockerignore": ".dockerignore"}
        assert (await run(harness, steps, files=files)).status == "success", harness.log.text
    assert {'One, two/A "good" app', '{"a":"b","c":"d"}'} <= set(harness.log.lines)
    [warning] = [line for line in harness.log.lines if line.startswith("##[warning]")]
    assert "no emulator for sparc" in warning


@pytest.mark.nightly
async def test_a_step_builds_several_platforms_and_exports_files(tmp_path: Path) -> None:
    with serve_registry(tmp_path / "registry") as registry:
        steps = f"""
- run: |
    docker buildx use $(docker buildx create --use) && docker buildx inspect --bootstrap
    docker buildx build --platform linux/amd64,linux/s390x --push -t {registry.address}/app -o out --iidfile id .
    test $(cat out/linux_amd64/arch) = x86 && test $(cat out/linux_s390x/arch) = mainframe
    echo "index $(cat id)"
    DOCKER_BUILDKIT=1 docker build -t app --platform linux/amd64 --output type=docker,dest=saved/app.tar .
    docker rmi app && docker load --input saved/app.tar && docker inspect app >/dev/null
    docker buildx build --quiet --platform linux/s390x -o type=tar,dest=- . | tar -xO ./arch | grep mainframe
    for value in old new; do docker buildx build --platform linux/amd64 --target app --label a=$value -t app .; done
    test $(podman inspect --format '{{{{.Labels.a}}}}' app) = new
    docker system prune --force
    docker buildx bake || echo "bake exited with $?"
"""
        files = {
            "Dockerfile": "FROM scratch AS app\nCOPY amd64 /same\nARG TARGETARCH\nCOPY $TARGETARCH /arch\nFROM app",
            "amd64": "x86",
            "s390x": "mainframe",
        }
        harness = make_harness(tmp_path / "runner")
        assert (await run(harness, steps, files=files)).status == "success", harness.log.text
        digest = re.findall(r"(?m)^index (sha256:\w+)", harness.log.text)[0]
        accepted = "application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.oci.image.index.v1+json"
        request = Request(f"http://{registry.address}/v2/app/manifests/{digest}", headers={"Accept": accepted})
        with urlopen(request) as response:  # noqa: ASYNC210 - nothing else is running
            manifests = json.load(response)["manifests"]
    assert {manifest["platform"]["architecture"] for manifest in manifests} == {"amd64", "s390x"}
    assert "bake exited with 1" in harness.log.lines


def test_the_real_actions_run_where_the_job_has_no_engine_of_its_own() -> None:
    for name in ("build-push", "setup-buildx", "setup-qemu"):
        assert load_built_in(f"docker/{name}-action") is None
        assert load_built_in(f"docker/{name}-action", has_own_engine=True) is not None


async def test_a_job_with_a_remote_builder_needs_the_real_actions(tmp_path: Path) -> None:
    steps = "- {uses: docker/setup-buildx-action@v3, with: {driver: remote, endpoint: 'tcp://127.0.0.1:1'}}"
    harness = make_harness(tmp_path / "runner")  # has no source of actions
    assert (await run(harness, steps)).status == "failure"
    assert "Unable to resolve action `docker/setup-buildx-action@v3`" in harness.log.text


def test_lists_are_parsed_as_by_the_real_actions() -> None:
    text = 'A={"a":"b","c":"d"}\r\n\n"B=one\n""two"""\nC=x,'
    assert parse_lines(text) == ['A={"a":"b","c":"d"}', 'B=one\n"two"', "C=x,"]
    assert parse_items('a, b\n"c,d"\n"e,f",g') == ["a", "b", "c", "d", "e,f", "g"]
    with pytest.raises(ValueError, match="not closed"):
        parse_lines('"A=one\nB=""two""')


def test_translates_the_options_of_buildx() -> None:
    warnings: list[str] = []
    arguments = [
        *("--output", 'type=image,"name=a,example.org/b:1",push=true', "-o", "out", "--pull=false", "--no-cache=true"),
        *("--secret", "type=env,id=A", "--secret", "id=b,source=file", "--provenance=false", "--add-host", "db=::1"),
        *("--cache-to", "type=local,dest=cache", "--cache-from=type=gha", "--allow", "network.host", "."),
    ]
    options = parse_options(arguments, warnings.append)
    assert (options.tags, options.pushes) == (("docker.io/library/a:latest", "example.org/b:1"), True)
    assert (options.exports, options.cache_dirs, warnings) == ((Export("local", "out"),), ("cache",), [])
    assert options.podman_options == (
        "--add-host=db:::1",
        "--secret=id=A,env=A",
        "--secret=id=b,src=file",
        "--no-cache",
    )


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("--sbom=true", "no provenance or SBOM"),
        ("--annotation=a=b", "Annotations are not added"),
        ("--no-cache-filter=a", "all stages"),
        ("--allow=security.insecure", "security.insecure"),
        ("--cache-from=me/app:cache", "type registry"),
        ("--output=type=image,compression=zstd", "compression"),
    ],
)
def test_reports_an_option_that_podman_lacks(option: str, message: str) -> None:
    warnings: list[str] = []
    parse_options([option, "."], warnings.append)
    assert [message in warning for warning in warnings] == [True]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--push", "a tag is needed"),
        ("--call=check", "cannot check"),
        ("--output=type=image,name=a,push-by-digest=true", "cannot push by digest"),
        ("--output=type=local", "needs a `dest`"),
        ("--output=type=floppy", "unknown output type"),
        ("--output=type=oci,dest=a --platform=linux/amd64,linux/arm64", "several platforms"),
        ("--secret=src=a", "needs an `id`"),
        ("--colour", "unrecognized arguments"),
    ],
)
def test_refuses_a_build_whose_result_would_be_wrong(options: str, message: str) -> None:
    with pytest.raises(UserError, match=message):
        parse_options([*options.split(), "."], print)


def test_lists_only_the_emulators_that_work_in_containers(tmp_path: Path) -> None:
    for name, text in {
        "s390x": "enabled\nflags: POF",
        "riscv64": "enabled\nflags: P",
        "arm": "disabled\nflags: F",
    }.items():
        (tmp_path / f"qemu-{name}").write_text(text)
    assert list_platforms(tmp_path) == [NATIVE_PLATFORM, "linux/s390x"]
