"""Tests a job's own container engine with the real Podman, Docker client, Compose and registry."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import trio

from coterie.actions.runner.containers.engine import NoEngine
from coterie.actions.runner.containers.job_engine import find_job_engine
from coterie.actions.runner.images.image_names import has_loopback_registry, is_official_image, list_exact_names
from coterie.actions.runner.images.image_space import ImageSpace
from coterie.actions.runner.images.image_stores import UNUSED_S_MAX, ImageStore, StoredImage, open_job_stores
from coterie.actions.runner.images.images import TAG_AGE_MS_MAX, list_base_images
from coterie.actions.runner.jobs.runner_settings import filter_environment
from coterie.sandbox.isolation.isolation import Confinement
from coterie.system.wall_clock import unix_ms
from support.container_engine import IMAGE, build_image_archive, require_container_engine
from support.image_registry import PASSWORD, USER, ImageRegistry, serve_registry
from support.job_engine import NEEDS_JOB_ENGINE, SAVE_BUSYBOX, TIMEOUT_S, make_harness, run, set_git_metadata
from support.ordinary_user import FIRST_USER, run_as_ordinary_user
from support.runner_harness import make_single_job_workflow

pytestmark = NEEDS_JOB_ENGINE

APPLICATION = {
    "Dockerfile": "FROM scratch\nCOPY root /\nRUN touch /owned && chown 70:70 /owned\n",
    "compose.yml": """
services:
  db:
    image: app
    command: httpd -f -p 80 -h /bin
    ports: ["5432:80"]
    healthcheck: {test: [CMD, wget, -qO/dev/null, "http://localhost/true"], interval: 1s}
  client:
    image: app
    command: wget -qO/dev/null http://db/true
    depends_on: {db: {condition: service_healthy}}
""",
    "ci.yml": """
on: push
jobs:
  it:
    runs-on: ubuntu-latest
    strategy: {matrix: {copy: [1, 2]}}
    steps:
      - uses: actions/checkout@v5
      - run: |
          mkdir -p root/bin && cp "$(command -v busybox)" root/bin
          for name in $(busybox --list); do test -e root/bin/$name || ln -s busybox root/bin/$name; done
          docker buildx build --quiet --tag app .
          test "$(podman run --rm app stat -c %u /owned)" = 70
          docker compose run --rm -T client
          database=$(docker compose ps --quiet db)
          curl --fail --silent --output /dev/null localhost:5432/true
          test $(docker compose -f compose.yml port db 80),$(docker-compose port db 80) = 0.0.0.0:5432,0.0.0.0:5432
          docker compose ps --format json | grep '"URL":"0.0.0.0"'
          docker run --rm --volume "$PWD:/out" --user 65534:65534 app cp /out/ci.yml /out/copy
          docker run --rm --name again app sh -c 'exit 7' || echo "docker exited with $?."
          docker run --rm --name again app true
          docker-compose run --rm -T client sh -c 'exit 8' || echo "Compose exited with $?."
          test $database = $(docker compose ps --quiet db)
          docker run --rm -v "$PWD:/out" app sh -c 'cd /out && mkdir -m 700 made && touch made/x && chown -R 70 made'
      - name: A privileged container gains nothing
        run: |
          docker run --rm --privileged --volume /:/host app sh -c "
            ! cat /host$KEY && ! (: >>/proc/sys/kernel/core_pattern) &&
            ! mount -o remount,rw /host/sys && echo confined-\\$((40 + 2))"
        env: {KEY: "${{ vars.KEY }}"}
""",
}


@pytest.mark.parametrize("user", [0, FIRST_USER])
def test_two_jobs_build_an_image_and_publish_the_same_port(user: int) -> None:
    with TemporaryDirectory(dir="/tmp") as name:
        top = Path(name)
        for path, text in {
            "data/key": "the key",
            **{f"app/{name}": text for name, text in APPLICATION.items()},
        }.items():
            (top / path).parent.mkdir(exist_ok=True)
            (top / path).write_text(text)
        subprocess.run(["chown", "-R", f"{user}:{user}", top], check=True)
        run_workflow = f"{sys.executable} -m coterie.cli run ci.yml --jobs-max 2 --var KEY={top}/data/key"
        command = [
            "sh",
            "-c",
            f"git init -q && git add . && git -c user.name=a -c user.email=a@b commit -qm a && {run_workflow}",
        ]
        env = {
            **filter_environment(os.environ),
            "HOME": str(top),
            "XDG_STATE_HOME": f"{top}/state",
            "COTERIE_DATA_DIR": f"{top}/data",
            "COTERIE_SOCKET": f"{top}/data/socket",
        }
        options = {"cwd": top / "app", "env": env, "capture_output": True, "text": True, "timeout": TIMEOUT_S}
        result = run_as_ordinary_user(command, user, **options) if user else subprocess.run(command, **options)
        assert result.returncode == 0, result.stdout + result.stderr
        markers = ("docker exited with 7.", "Compose exited with 8.", "confined-42")
        assert "cannot save" not in result.stdout
        assert list(top.glob("state/coterie/local-work/images/layers/*/storage/overlay/*/diff/owned"))
        assert [result.stdout.count(marker) for marker in markers] == [2, 2, 2], result.stdout
        assert (
            subprocess.run(["pgrep", "-af", f"(podman|conmon|aardvark).*{name}"], capture_output=True, text=True).stdout
            == ""
        )


async def test_steps_share_the_engine_with_services_and_actions(tmp_path: Path) -> None:
    options = "--entrypoint /bin/httpd --mount type=tmpfs,target=/data --restart always --cap-add NET_ADMIN --name web"
    job = f"services: {{web: {{image: {IMAGE}, command: -f -v -h /bin, ports: ['8080:80'], options: '{options}'}}}}"
    steps = """
- run: |
    docker exec ${{ job.services.web.id }} touch /data/file && docker exec web ls /data/file
    curl --fail --silent --output /dev/null localhost:8080/true
    docker run --rm IMAGE wget -qO/dev/null http://172.17.0.1:8080/true
    printf 'FROM %s\\nCMD ["echo", "built by a step"]' IMAGE | docker build --quiet --tag mine -
- uses: docker://mine
""".replace("IMAGE", IMAGE)
    harness = make_harness(tmp_path / "runner")
    result = await run(harness, steps, job)
    assert result.status == "success", harness.log.text
    assert "built by a step" in harness.log.lines
    assert "response:200" in harness.log.text.rpartition("##[group]Logs of service web")[2]
    assert "orphaned" not in harness.log.text
    assert not list(harness.work_dir.iterdir())


async def test_cancellation_stops_a_step_but_leaves_its_container_for_the_next(tmp_path: Path) -> None:
    harness = make_harness(tmp_path / "runner")
    steps = """
- run: trap 'echo interrupted' INT; trap '' TERM; (trap '' INT; echo started-$((40 + 2)); exec sleep 60) & wait || wait
- if: always()
  run: test ! -e /usr/lib && ! ps | grep 'sleep 6[0]' && echo last
"""
    task = harness.make_task(make_single_job_workflow(steps, job=f"container: {IMAGE}"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.run, task, TIMEOUT_S)
        await harness.log.wait_for("started-42")
        assert harness.runner.interrupt(task.claim, "enough")
    assert {"interrupted", "last"} <= set(harness.log.lines), harness.log.text


async def test_a_build_reaches_neither_hidden_files_nor_the_machines_loopback(tmp_path: Path) -> None:
    """Podman 4.3 follows the symbolic link out of the build's context."""
    (hidden := tmp_path / "hidden").mkdir()
    (hidden / "key").write_text("hidden-42")
    with serve_registry(tmp_path / "registry") as registry:
        dockerfiles = {
            "mount": f"FROM {IMAGE} AS a\nRUN ln -s / /link\nFROM {IMAGE}\n"
            f"RUN --mount=type=bind,from=a,source=/link,target=/m,rw cat /m{hidden}/key; touch /m{hidden}/new",
            "add": f"FROM {IMAGE}\nADD http://{registry.address}/v2/ /",
        }
        files = {f"{name}/Dockerfile": text for name, text in dockerfiles.items()}
        steps = "".join(f"- {{uses: ./{name}, continue-on-error: true}}\n" for name in dockerfiles)
        harness = make_harness(tmp_path / "runner", hidden=(hidden,), network="own")
        await run(harness, steps, files=files)
    assert "No such file" in harness.log.text
    assert "connection refused" in harness.log.text
    assert "hidden-42" not in harness.log.text
    assert os.listdir(hidden) == ["key"]


@pytest.fixture
def registry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ImageRegistry]:
    with serve_registry(tmp_path / "registry") as registry:
        monkeypatch.setenv("CONTAINERS_REGISTRIES_CONF", str(registry.client_settings))
        yield registry


async def test_an_image_is_pulled_once_and_no_job_can_change_it(
    tmp_path: Path, registry: ImageRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    registry.push("library/public")
    image = "public:1"
    change = f"""
- uses: docker://{image}
  with: {{args: test ! -e /changed}}
- run: |
    printf 'FROM {image}\\nRUN touch /changed' | docker build --quiet --tag {image} -
    layer=$(echo {tmp_path}/images/official/storage/overlay/*/diff/bin)
    test -e $layer/sh && ! touch $layer/changed
"""
    harness = make_harness(tmp_path / "runner")
    assert (await run(harness, change)).status == "success", harness.log.text
    downloads = registry.count_downloads()
    set_git_metadata(monkeypatch, repository="me/other")
    assert (await run(harness, change)).status == "success", harness.log.text
    assert registry.count_downloads() == downloads > 0

    store = ImageStore(tmp_path / "images/official")
    later_s = unix_ms() / 1000 + UNUSED_S_MAX + 1
    async with open_job_stores(tmp_path / "images", ["scope"], tmp_path / "job", saves=True):
        await store.remove_unused(later_s)
    assert store.find(image)
    store.record(image, StoredImage("0" * 64, 0))
    await store.remove_unused(unix_ms() / 1000)
    assert not list(store.storage.glob("overlay/*/diff")), "a newer version of the tag has replaced the image"
    store.record("other", StoredImage("0" * 64, 0))
    os.utime(max((store.directory / "index").iterdir(), key=os.path.getmtime), (later_s, later_s))
    await store.remove_unused(later_s + 60)
    assert not store.find(image)
    await store.remove_unused(later_s + 2 * UNUSED_S_MAX)
    assert not store.directory.exists()


async def test_an_image_from_a_loopback_registry_stays_in_its_cache_scope(
    tmp_path: Path, registry: ImageRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("CONTAINERS_REGISTRIES_CONF")  # plain HTTP must work without a setting
    harness = make_harness(tmp_path / "runner")
    for name in ("first", "second"):
        set_git_metadata(monkeypatch, repository=f"me/{name}")
        workflow = make_single_job_workflow("- run: env", job=f"container: {registry.push('app', f'-{name}')}")
        assert (await harness.run(harness.make_task(workflow), TIMEOUT_S)).status == "success", harness.log.text
    origins = [line for line in harness.log.lines if line.startswith("ORIGIN=")]
    assert origins == ["ORIGIN=app-first", "ORIGIN=app-second"]


async def test_a_public_image_is_pulled_once_for_all_repositories(
    tmp_path: Path, registry: ImageRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness, downloads = make_harness(tmp_path / "runner"), []
    registry.push("team/app")
    workflow = make_single_job_workflow("- run: env", job="container: team/app:1")
    for repository in ("me/first", "me/second"):
        set_git_metadata(monkeypatch, repository=repository)
        assert (await harness.run(harness.make_task(workflow), TIMEOUT_S)).status == "success", harness.log.text
        downloads.append(registry.count_downloads())
    assert harness.log.lines.count("ORIGIN=team/app") == 2
    assert downloads[0] == downloads[1] > 0
    await (space := ImageSpace(tmp_path / "images")).scan()
    assert space.size_bytes == 3 * len(build_image_archive()), "the download, and a copy for each repository"


async def test_a_job_does_not_inherit_the_temporary_store_of_an_earlier_one(tmp_path: Path) -> None:
    leftover = ImageStore(tmp_path / "1.images")
    (leftover.directory / "index").mkdir(parents=True)
    leftover.record("private", StoredImage("0" * 64, 0))
    async with open_job_stores(tmp_path / "images", [], leftover.directory, saves=False) as stores:
        assert stores.private.find("private") is None
    assert not leftover.directory.exists()


async def test_a_job_cannot_supply_the_image_of_another_repository(
    tmp_path: Path, registry: ImageRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    registry.push("library/database")
    registry.push("stranger/database")
    harness = make_harness(tmp_path / "runner")
    show = "- {uses: 'docker://%s', with: {args: env}}\n"
    assert (await run(harness, show % "stranger/database:1")).status == "success", harness.log.text
    set_git_metadata(monkeypatch, repository="me/other")
    steps = f'- run: test -z "$(docker images --all --quiet)"\n{show % "database:1"}'
    assert (await run(harness, steps)).status == "success", harness.log.text
    assert [line for line in harness.log.lines if line.startswith("ORIGIN=")][-1] == "ORIGIN=library/database"


@pytest.mark.nightly
async def test_a_tag_is_pulled_again_after_a_day(
    tmp_path: Path, registry: ImageRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness = make_harness(tmp_path / "runner")
    for variant, delay_ms in (("-old", 0), ("-new", TAG_AGE_MS_MAX)):
        monkeypatch.setattr(
            "coterie.actions.runner.images.images.unix_ms", lambda delay_ms=delay_ms: unix_ms() + delay_ms
        )
        await run(harness, f"- {{uses: 'docker://{registry.push('app', variant)}', with: {{args: env}}}}")
        assert f"ORIGIN=app{variant}" in harness.log.lines, harness.log.text


@pytest.mark.parametrize(
    ("image", "names", "is_official"),
    [
        ("redis:7", ["localhost/redis:7", "docker.io/library/redis:7"], True),
        ("docker.io/redis", ["docker.io/library/redis"], True),
        ("cafe", ["localhost/cafe", "docker.io/library/cafe"], True),
        ("me/redis", ["localhost/me/redis", "docker.io/me/redis"], False),
        ("library/me/redis", ["localhost/library/me/redis", "docker.io/library/me/redis"], False),
        ("localhost:5000/docker.io/library/redis", ["localhost:5000/docker.io/library/redis"], False),
        ("example.org/library/redis", ["example.org/library/redis"], False),
    ],
)
def test_a_name_matches_only_its_own_registry(image: str, names: list[str], is_official: bool) -> None:
    assert list_exact_names(image, is_podman=True) == names
    assert list_exact_names(image, is_podman=False) == names[-1:]
    assert is_official_image(image) == is_official


def test_only_a_loopback_registry_may_use_plain_http() -> None:
    assert all(map(has_loopback_registry, ("localhost:5000/a", "localhost/a", "127.0.0.1:5000/a", "127.1.2.3/a/b")))
    others = ("localhost.example.org/a", "127.0.0.1.example.org/a", "127.0.0.999/a", "a.org/localhost/a", "localhost:1")
    assert not any(map(has_loopback_registry, others))


async def test_an_image_with_credentials_stays_in_its_cache_scope(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness = make_harness(tmp_path / "runner")
    with serve_registry(tmp_path / "registry", has_login=True) as registry:
        monkeypatch.setenv("CONTAINERS_REGISTRIES_CONF", str(registry.client_settings))
        image = registry.push("private")
        job = f"container: {{image: '{image}', credentials: {{username: {USER}, password: {PASSWORD}}}}}"
        assert (await run(harness, "- run: 'true'", job)).status == "success", harness.log.text
        inspect = f"- run: docker image inspect {image}"
        assert (await run(harness, inspect)).status == "success", harness.log.text
        set_git_metadata(monkeypatch, repository="me/other")
        assert (await run(harness, inspect)).status == "failure"
        assert "cannot be pulled" in (await run(harness, "- run: 'true'", f"container: {image}")).reason
        push = f"""
- run: |
    echo {PASSWORD} | docker login --username {USER} --password-stdin {registry.address}
    docker pull {image} && docker tag {image} {image}-copy && docker push {image}-copy
"""
        assert (await run(harness, push)).status == "success", harness.log.text


async def test_a_login_ignores_the_path_in_the_address_of_a_registry(tmp_path: Path) -> None:
    """The client names Docker Hub as https://index.docker.io/v1/."""
    harness = make_harness(tmp_path / "runner")
    with serve_registry(tmp_path / "registry", has_login=True) as registry:
        steps = f"""
- run: |
    log_in() {{
      printf '{{"username": "{USER}", "password": "%s", "serveraddress": "https://{registry.address}/v1/"}}' $1 |
        curl --fail --silent --unix-socket /var/run/docker.sock --header "Expect: $2" --json @- localhost/v1.41/auth
    }}
    log_in {PASSWORD}
    log_in {PASSWORD} 100-continue  # sends the body separately
    ! log_in wrong
"""
        assert (await run(harness, steps)).status == "success", harness.log.text


async def test_a_job_without_an_engine_is_told_why_and_builds_nothing_on_an_old_podman(tmp_path: Path) -> None:
    harness = make_harness(tmp_path / "runner", network="shared")
    result = await run(harness, "- run: docker ps")
    assert "no container engine of its own: give jobs a private network" in result.reason
    result = await run(harness, "- uses: ./action", files={"action/Dockerfile": f"FROM {IMAGE}\nCMD true"})
    is_fixed = tuple(map(int, require_container_engine().version.split(".")[:3])) >= (5, 3, 2)
    assert (result.status == "success") if is_fixed else ("outside the job's sandbox" in result.reason)


@pytest.mark.parametrize(
    ("confinement", "path", "remedy"),
    [
        (Confinement("landlock"), None, "isolation level `bwrap`"),
        (Confinement("bwrap", is_strict=True), None, "forks"),
        (Confinement("bwrap"), "/nonexistent", "apt install podman crun"),
        (Confinement("bwrap", network=False), None, "Linux 5.19"),
    ],
)
def test_names_what_an_engine_needs(confinement: Confinement, path: str | None, remedy: str) -> None:
    with pytest.raises(NoEngine, match=remedy):
        find_job_engine(confinement, path or os.environ["PATH"])


def test_lists_the_base_images_of_a_dockerfile() -> None:
    text = "from --platform=$P go:1 as Build\r\nFROM build\nFROM scratch\nFROM ${BASE}\n  FROM go:1\nFROM b/c AS d"
    assert list_base_images(text) == ["go:1", "b/c"]


@pytest.mark.parametrize(("level", "expected"), [("bwrap", False), ("landlock", True)])
def test_the_dry_run_predicts_whether_steps_can_use_docker(tmp_path: Path, level: str, expected: bool) -> None:
    (tmp_path / "ci.yml").write_text(make_single_job_workflow("- run: docker ps").replace("any", "ubuntu-latest"))
    env = {**os.environ, "XDG_STATE_HOME": str(tmp_path / "state")}
    command = [sys.executable, "-m", "coterie.cli", "run", "ci.yml", "--dry-run", "--isolation", level]
    result = subprocess.run(command, cwd=tmp_path, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert ("steps have no container engine" in result.stdout) == expected, result.stdout


async def test_the_engine_sees_cgroup_v2_and_accepts_limits(tmp_path: Path) -> None:
    steps = f"""
- run: |
    {SAVE_BUSYBOX}
    tar -cC /tmp/root . | docker import - app
    podman info --format 'cgroups={{{{.Host.CgroupsVersion}}}}'
    docker run --rm --memory 64m --cpus 1 --pids-limit 100 app echo limited
    docker run --rm --privileged app echo privileged
    docker run --rm --cgroupns host app echo shared
"""
    harness = make_harness(tmp_path / "runner")
    assert (await run(harness, steps)).status == "success", harness.log.text
    assert {"cgroups=v2", "limited", "privileged", "shared"} <= set(harness.log.lines)
