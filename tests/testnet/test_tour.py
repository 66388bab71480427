"""Executes the commands of the tour and of the other first steps, and compares their output with the pages."""

import json
import re

import pytest

from support.manual import DOCS, open_reader


@pytest.mark.needs_tool("curl")
@pytest.mark.daemons
def test_the_tour_works(tmp_path_factory: pytest.TempPathFactory) -> None:
    with open_reader(tmp_path_factory.mktemp("tour"), has_terminal=True) as reader:
        try:
            reader.follow("start/tour.md")
        finally:
            reader.get_machine("laptop").run("coterie testnet down --dir lab")


@pytest.mark.daemons
def test_the_readme_spreads_a_command(tmp_path_factory: pytest.TempPathFactory) -> None:
    [script] = re.findall(r"```sh\n(export PATH.*?)```", (DOCS.parent / "README.md").read_text(), re.DOTALL)
    with open_reader(tmp_path_factory.mktemp("readme")) as reader:
        output = reader.run("laptop", f"export TMPDIR=$HOME\n{script}")
    assert re.findall(r"^(\d+):", output, re.MULTILINE) == [str(number) for number in range(1, 101)]


@pytest.mark.daemons
def test_the_guide_to_the_testnet_works(tmp_path_factory: pytest.TempPathFactory) -> None:
    with open_reader(tmp_path_factory.mktemp("net"), has_terminal=True) as reader:
        laptop = reader.get_machine("laptop")
        try:
            reader.follow("guides/testnet.md", end="## Kill")
            status = json.loads(laptop.run("coterie testnet status --dir lab --json").stdout)
            reader.placeholders["PID"] = str(status["peers"][2]["pid"])
            reader.follow("guides/testnet.md", start="## Kill")
        finally:
            laptop.run("coterie testnet down --dir lab")


@pytest.mark.needs_tool("curl")
@pytest.mark.daemons
def test_the_guide_to_the_control_socket_works(tmp_path_factory: pytest.TempPathFactory) -> None:
    with open_reader(tmp_path_factory.mktemp("socket")) as reader:
        reader.run("laptop", "coterie up -d")
        reader.placeholders["VALUE"] = "$COTERIE_SOCKET"
        reader.follow("guides/control-socket.md", end="## Follow")
        reader.run("laptop", "coterie watch last")
        reader.placeholders["RUN"] = json.loads(reader.run("laptop", "coterie status last --json"))["run"]
        reader.follow("guides/control-socket.md", start="## Follow")
