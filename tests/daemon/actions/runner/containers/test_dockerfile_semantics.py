"""Tests the parts of a Dockerfile that Podman's builder would treat differently from BuildKit."""

from pathlib import Path

import pytest

from coterie.actions.runner.job_helpers.buildx.instructions import format_instructions, parse_instructions
from coterie.actions.runner.job_helpers.buildx.optional_sources import remove_empty_sources
from support.job_engine import NEEDS_JOB_ENGINE, SAVE_BUSYBOX, make_harness, run

pytestmark = NEEDS_JOB_ENGINE

DOCKERFILE = r"""
ARG KIND=base GIVEN=wrong
ARG STAGE="${KIND}-$GIVEN"
FROM scratch AS Base-given-linux
COPY root /
ARG INHERITED=1
ARG REPLACED=1
ENV REPLACED=2
VOLUME /data
RUN mkdir -p /data && touch /data/file
FROM ${STAGE}-${TARGETOS}
COPY --from=base-given-linux /bin/busybox /copy
RUN echo \\
COPY --link Dockerfile /kept/
RUN --mount=type=cache,target=/kept true
RUN test -f /kept/Dockerfile
COPY absent* /
COPY Dockerfile .env* /app/
RUN test $INHERITED$REPLACED = 12 -a -f /data/file -a "$(ls -A /app)" = Dockerfile
"""


@pytest.mark.parametrize("command", ["docker build --build-arg GIVEN --tag app .", "docker compose build"])
async def test_a_dockerfile_builds_as_with_buildkit(tmp_path: Path, command: str) -> None:
    steps = f"""
- run: |
    {SAVE_BUSYBOX}
    mv /tmp/root . && GIVEN=given {command}
    docker inspect --format '{{{{.Config.Volumes}}}}' app | grep /data
"""
    harness = make_harness(tmp_path / "runner")
    files = {"Dockerfile": DOCKERFILE, ".env.example": "", ".dockerignore": ".env*"}
    files["compose.yml"] = "services: {app: {image: app, build: {args: [GIVEN]}}}"
    result = await run(harness, steps, files=files)
    assert result.status == "success", harness.log.text


async def test_a_cached_stage_is_mounted_whole(tmp_path: Path) -> None:
    steps = f"""
- run: |
    {SAVE_BUSYBOX}
    mv /tmp/root . && docker build --target Wheels . && docker build .
"""
    dockerfile = "FROM scratch AS wheels\nCOPY root /\nRUN touch /a\nFROM scratch\nCOPY root /\n"
    harness = make_harness(tmp_path / "runner")
    result = await run(harness, steps, files={"Dockerfile": dockerfile + "RUN --mount=from=wheels,target=/w ls /w/a"})
    assert result.status == "success", harness.log.text


async def test_cached_instructions_get_the_current_arguments(tmp_path: Path) -> None:
    cases = {
        'ENV A="$V" B=^a$': "A=7002 B=^a$]",
        "ENV C $DERIVED": "C=x7002]",
        "LABEL a=${V:-none}": "a:7002 ",
        "USER $V": "user=7002.",
        "WORKDIR /$V": "dir=/7002.",
        "EXPOSE $V": "7002/tcp",
        'VOLUME ["/$V"]': "[/7002:",
    }
    start = "ARG GLOBAL\nARG V=$GLOBAL\nFROM scratch\nCOPY file /\nARG V\nARG DERIVED=x$V\n"
    files = {f"{number}.case": start + instruction for number, instruction in enumerate(cases)}
    steps = """
- run: |
    build() { docker build --quiet --file $1 --build-arg GLOBAL=$2 ${3-} .; }
    fields='{{.Env}} {{.Labels}} user={{.User}}. dir={{.WorkingDir}}. {{.ExposedPorts}} {{.Volumes}}'
    for file in *.case; do
      first=$(build $file 7001)
      docker inspect --format "{{with .Config}}$fields{{end}}" $(build $file 7002)
    done
    test $first = $(build $file 7001 --build-arg=UNUSED=1)
    build copy 1
    build copy 2 --output=out
    test -f out/2/file
"""
    harness = make_harness(tmp_path / "runner")
    result = await run(harness, steps, files={**files, "file": "", "copy": start + "COPY file /$V/"})
    assert [text for text in cases.values() if text not in harness.log.text] == [], harness.log.text
    assert result.status == "success", harness.log.text


@pytest.mark.parametrize("mount", ["type=bind,source=lock,target=/m/lock", "target=/m", "from=files,target=/m"])
async def test_a_bind_mount_has_the_files_of_its_own_build(tmp_path: Path, mount: str) -> None:
    steps = f"""
- run: |
    {SAVE_BUSYBOX}
    mv /tmp/root .
    for text in first other; do
      echo $text >lock
      image=$(docker build --quiet .)
      test $(docker run $image cat /lock) = $text
    done
    touch lock ignored
    grep from= Dockerfile || test $(docker build --quiet .) = $image
"""
    dockerfile = f"FROM scratch AS files\nCOPY lock /\nFROM scratch\nCOPY root /\nRUN --mount={mount} cp /m/lock /"
    harness = make_harness(tmp_path / "runner")
    result = await run(harness, steps, files={"Dockerfile": dockerfile, ".dockerignore": "ignored"})
    assert result.status == "success", harness.log.text


async def test_platforms_do_not_share_cached_images(tmp_path: Path) -> None:
    steps = """
- run: |
    for name in arm64 amd64 riscv64; do
      test $(docker inspect --format '{{.Architecture}}' $(docker build --quiet --platform linux/$name .)) = $name
    done
"""
    harness = make_harness(tmp_path / "runner")
    result = await run(harness, steps, files={"Dockerfile": "FROM scratch\nCOPY Dockerfile /"})
    assert result.status == "success", harness.log.text


def test_here_documents_are_not_instructions() -> None:
    content = b"FROM a\n# RUN \\\nRUN python \\\n <<'END'\nfrom os import path\nEND\nRUN echo 'a <<END b'\nUSER 1\n"
    instructions = parse_instructions(content)
    assert [item.name for item in instructions] == [b"FROM", b"", b"RUN", b"RUN", b"USER"]
    assert format_instructions(instructions) == content


@pytest.mark.parametrize(
    ("source", "ignored", "is_kept"),
    [
        ("absent", "", True),
        ("absent*", "", False),
        ("--from=a absent*", "", True),
        ("$NAME*", "", True),
        ("/src/*", "*.py", True),
        ("./src/*", "**/*.py", False),
        ("src/*", "/src/", False),
        ("src/*", "*\n!**.py", True),
        ("s*", "*\n!src/a.py", True),
        ("s*", "*\n!other/a.py", False),
    ],
)
def test_only_wildcards_without_files_are_removed(tmp_path: Path, source: str, ignored: str, is_kept: bool) -> None:
    (tmp_path / "src").mkdir()
    (tmp_path / "src/a.py").touch()
    instructions = parse_instructions(f"COPY {source} /".encode())
    assert list(remove_empty_sources(instructions, str(tmp_path), ignored)) == instructions * is_kept
