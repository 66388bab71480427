"""Tests container removal with a fake engine that fails to remove some containers."""

import os
from pathlib import Path

import pytest

from coterie.actions.runner.containers.engine import Engine, EngineFailed
from coterie.actions.runner.containers.engines import remove_owned

OWNER = "coterie-1-2.3.4"
ENGINE = """#!/bin/sh
cd "$(dirname "$0")"
remove() {
    case "$2" in *stuck*) echo "$2 is busy" >&2; exit 125 ;; esac
    rm "$1/$2"
    case "$2" in *odd*) echo "netavark: cannot remove its name" >&2; exit 125 ;; esac
}
case "$1 $2" in
    "ps --all") ls container ;;
    "network ls" | "volume ls") ls "$1" ;;
    "network rm" | "volume rm") remove "$1" "$3" ;;
    "rm --force") remove container "$4" ;;
    "inspect --type")
        test -e "$3/$4" || { echo "no such $3" >&2; exit 125; }
        printf '[{"Id": "%s", "State": {"Running": true}, "NetworkSettings": {}, "Config": {"Labels":' "$4"
        printf '{"coterie.owner": "%s"}}}]' "$(cat "$3/$4")" ;;
esac
"""


@pytest.fixture
def engine(tmp_path: Path) -> Engine:
    for kind in ("container", "network", "volume"):
        (tmp_path / kind).mkdir()
    program = tmp_path / "engine"
    program.write_text(ENGINE)
    program.chmod(0o755)
    return Engine(str(program), True, "5", False, frozenset())


def add_containers(engine: Engine, *names: str, owner: str = OWNER) -> None:
    for name in names:
        Path(engine.program).with_name("container").joinpath(name).write_text(owner)
    Path(engine.program).with_name("network").joinpath(f"{owner}-network").touch()


def list_remaining(engine: Engine) -> set[str]:
    return {name for _, _, names in os.walk(Path(engine.program).parent) for name in names} - {"engine"}


async def test_container_removed_despite_an_error_counts_as_removed(engine: Engine) -> None:
    add_containers(engine, "odd", "web")
    assert await remove_owned(engine, lambda owner: owner == OWNER) == 2
    assert not list_remaining(engine)


async def test_removal_continues_after_a_failure(engine: Engine) -> None:
    add_containers(engine, "db", "stuck", "web")
    with pytest.raises(EngineFailed, match="stuck is busy"):
        await remove_owned(engine, lambda owner: owner == OWNER)
    assert list_remaining(engine) == {"stuck"}


async def test_containers_of_other_owners_are_kept(engine: Engine) -> None:
    add_containers(engine, "theirs", owner="coterie-1-2.3.5")
    add_containers(engine, "web")
    assert await remove_owned(engine, lambda owner: owner == OWNER) == 1
    assert list_remaining(engine) == {"theirs", "coterie-1-2.3.5-network"}
