"""Executes the commands of the guides to scraping, processing and code generation."""

import json
import os
import sys
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest

from interop.kubo import kubo_node
from support.gitea import serve_gitea
from support.linked_sites import serve_linked_sites
from support.manual import open_reader
from support.mock_model import API_KEY, serve_codex
from support.real_daemon import until

pytestmark = pytest.mark.daemons


def test_a_scheduled_scraper_fetches_only_new_pages(tmp_path_factory, tmp_path) -> None:
    for name in "abc":
        (tmp_path / name).write_text(name)
    handler = partial(SimpleHTTPRequestHandler, directory=tmp_path)
    with (
        ThreadingHTTPServer(("127.0.0.1", 0), handler) as site,
        open_reader(tmp_path_factory.mktemp("scrape")) as reader,
    ):
        threading.Thread(target=site.serve_forever).start()
        try:
            reader.placeholders["SITE"] = f"http://127.0.0.1:{site.server_port}/"
            reader.follow("guides/scraping-with-state.md")
        finally:
            site.shutdown()


def test_a_scheduled_crawl_adds_only_its_index_page(tmp_path_factory) -> None:
    with serve_linked_sites(hosts=2, pages=12) as sites, open_reader(tmp_path_factory.mktemp("crawl")) as reader:
        reader.placeholders["SITE"] = sites.name_page(0)
        reader.follow("guides/scraping.md")
        titles = [json.loads(line)["title"] for line in reader.run("laptop", "cat pages.jsonl").splitlines()]
    assert sorted(titles) == ["Page 0", "Page 0", "Page 10", "Page 2", "Page 4"]


@pytest.mark.needs_tool("ipfs")
def test_processed_files_come_back_and_can_be_fetched_from_ipfs(tmp_path_factory) -> None:
    with (
        kubo_node(tmp_path_factory.mktemp("kubo")) as node,
        open_reader(tmp_path_factory.mktemp("process"), blob_readers=[node.peer]) as reader,
    ):
        reader.follow("guides/processing.md", end="Then, on the node")
        artifacts = json.loads(reader.run("laptop", "coterie artifacts last --json"))["artifacts"]
        reader.placeholders["CID"] = next(item["blob"] for item in artifacts if item["name"].endswith("001.files"))
        address = json.loads(reader.run("laptop", "coterie status --json"))["addresses"][0]
        node.run("swarm", "peering", "add", address)
        node.connect(address)
        reader.get_machine("laptop").variables["IPFS_PATH"] = str(node.repo)
        reader.follow("guides/processing.md", start="Then, on the node")


@pytest.mark.needs_tool("gitea")
@pytest.mark.needs_tool("curl")
def test_a_generator_opens_a_pull_request(tmp_path_factory, tmp_path) -> None:
    with serve_gitea() as gitea, open_reader(tmp_path_factory.mktemp("generate")) as reader:
        work = gitea.create_repository("shop", tmp_path / "work")
        work.commit({"README": "shop"})
        work.git("push", "--quiet", "origin", "main")
        reader.get_machine("server").variables |= gitea.get_environment()
        reader.placeholders["URL"] = work.git("remote", "get-url", "origin").strip()
        reader.follow("guides/scheduled-pull-requests.md", end="Once `coterie")
        until(lambda: reader.run("server", "coterie workflow registered"), lambda text: "generate" in text, 60)
        reader.follow("guides/scheduled-pull-requests.md", start="Once `coterie")
        assert [pull["title"] for pull in gitea.request("GET", "/repos/acme/shop/pulls")] == ["Regenerate the code"]


@pytest.mark.needs_tool("gitea")
def test_an_agents_branch_becomes_a_pull_request(tmp_path_factory, tmp_path) -> None:
    with (
        serve_gitea() as gitea,
        serve_codex(tmp_path / "bin", lambda task: f"echo '{task.split()[3]} = 2' >>sizes.py") as codex,
        open_reader(tmp_path_factory.mktemp("agent")) as reader,
    ):
        work = gitea.create_repository("shop", tmp_path / "work")
        work.commit({"README": "shop"})
        work.git("push", "--quiet", "origin", "main")
        path = os.pathsep.join((str(codex.parent), os.path.dirname(sys.executable), os.environ["PATH"]))
        reader.get_machine("server").variables["PATH"] = path
        reader.placeholders |= {"URL": work.git("remote", "get-url", "origin").strip(), "YOUR_KEY": API_KEY}
        reader.follow("guides/code-generation.md")
        titles = [pull["title"] for pull in gitea.request("GET", "/repos/acme/shop/pulls")]
        assert titles == ["Add the constant MEDIUM to sizes.py"]
