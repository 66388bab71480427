"""Tests the home page: what it lists for whom, and its filter and approvals in a real browser."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio

from coterie.cluster.overview.home import DETAILS_MAX
from coterie.cluster.repository_records import delete_repository, save_repository
from coterie.cluster.triggers.views import RepositoryView
from coterie.features.people.web.routes import APPROVAL_LOOKUPS_MAX
from coterie.features.people.web.sessions import PersonSessions
from coterie.forge.events.reasons import ReasonRecord, publish_record
from coterie.node.store.blobs.file_blobs import FileBlobs
from coterie.system.wall_clock import unix_ms
from protocols.builders import EventBuilder, cancel, claim, key, run_of
from support.browser import Browser
from support.organization_history import Organization
from support.web_harness import ADA, FORGE, WebHarness, fake_oauth_forge  # noqa: F401

SIGN_IN = """
    await context.addCookies([{ name: "coterie-session", value: argument, url: page.url() }]);
    await page.reload();
    const rows = page.locator(".repositories tbody tr");
    await rows.first().waitFor();
"""


class Team:
    """`shop` and `hidden` each have a broken branch, failing pull requests, a deployment and a waiting approval."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.history = directory, EventBuilder()
        self.organization = organization = Organization(
            key(1), self.history.events, FileBlobs(directory / "blobs", 10**6)
        )
        self.shop, self.hidden, self.docs = map(organization.add, ("shop", "hidden", "docs"))
        for repository, word in ((self.shop, "<b>totals</b>"), (self.hidden, "hidden")):
            for number, author, status in ((1, "Ada", "failure"), (2, "bert", "failure"), (3, "ada", "success")):
                organization.push(repository, "failure", pull_request=number, author=author)
                organization.push(repository, status, f"Fix {word}", pull_request=number, author=author)
            organization.push(repository, "success", "Older", environment="production", seconds=10)
            organization.push(repository, "success", f"Ship {word}", environment="production", seconds=20)
            organization.push(repository, "failure", f"Break {word}", environment="production", seconds=50)
        organization.push(self.docs)

    def ask_for_approval(self, approver: str = ADA.to_approver()) -> str:
        self.organization.push(self.hidden, None, "Release hidden", environment="production", approver=approver)
        return self.organization.push(self.shop, None, "Release 2", environment="production", approver=approver)

    def list_views(self) -> list[RepositoryView]:
        return [
            RepositoryView("", item.name, (), "main", 0, None, "", id=item.id, pull_requests=(1, 2, 3))
            for item in (self.shop, self.hidden, self.docs)
        ]

    @asynccontextmanager
    async def start(self, permission: str = "read", **options: Any) -> AsyncGenerator[WebHarness]:
        self.history.last[key(1).peer_id] = self.history.events[-1]
        web = WebHarness(self.directory, self.history, slots=0, **options)
        web.server._backend.repositories.list_repositories = self.list_views
        web.people.permissions = {self.shop.id: permission, self.docs.id: permission}
        async with web.member.start():
            yield web

    @asynccontextmanager
    async def serve(self, chromium: Browser, permission: str = "read") -> AsyncGenerator[tuple[WebHarness, Any]]:
        """Also yield a function that runs a script in a browser in which ADA is signed in."""
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        url = f"http://127.0.0.1:{listeners[0].socket.getsockname()[1]}"
        async with self.start(permission, url=url) as web, trio.open_nursery() as nursery:
            nursery.start_soon(web.server.serve, web.api, listeners)
            cookie = PersonSessions(web.member.peer.node, key(1), url, FORGE, unix_ms).issue(ADA)
            visit = partial(chromium.visit, url, width=390, allowed_errors=("401",))
            yield web, lambda script: trio.to_thread.run_sync(visit, SIGN_IN + script, cookie)
            nursery.cancel_scope.cancel()


@pytest.fixture
def team(tmp_path: Path) -> Team:
    return Team(tmp_path)


async def test_the_owner_sees_every_failure_and_the_approvals_of_the_machine(team: Team) -> None:
    async with team.start() as web:
        home = await web.overview.get_home(team.list_views())
        assert (await web.overview.list_approvals()).approvals == ()
    assert [row.status for row in home.repositories] == ["success", "failure", "failure"]
    assert home.repositories[2].results == ("success", "success", "failure")
    assert [row.title for row in home.broken_branches] == ["Break hidden", "Break <b>totals</b>"]
    assert [row.pull_request for row in home.failing_pull_requests] == [2, 1, 2, 1]
    run = team.ask_for_approval(key(1).peer_id)
    async with team.start() as web:
        first, _ = (await web.overview.list_approvals()).approvals
        home = await web.overview.get_home(team.list_views())
    assert [row.awaits_approval for row in home.repositories] == [False, True, True]
    assert (first.run.run, first.environments, first.run.inputs) == (run, ("production",), {})


@pytest.mark.parametrize(("permission", "broken"), [("read", 0), ("write", 1)])
async def test_a_person_sees_their_own_pull_requests_and_the_branches_that_they_can_repair(
    team: Team, permission: str, broken: int
) -> None:
    async with team.start(permission) as web:
        await web.sign_in()
        response = await web.browser.get("/v1/home")
    home = response.json()
    assert (len(home["broken_branches"]), home["broken_branches_total"]) == (broken, broken)
    assert ([row["pull_request"] for row in home["failing_pull_requests"]], home["failing_pull_requests_total"]) == (
        [1],
        1,
    )
    assert (len(home["repositories"]), "hidden" in response.text) == (2, False)


async def test_details_agree_with_the_deployments_and_are_not_shared_between_viewers(team: Team) -> None:
    names = [team.shop.name, team.hidden.name]
    async with team.start() as web:
        hidden, shop = (await web.overview.list_details(team.list_views(), names)).repositories
        [production] = (await web.overview.list_deployments(team.shop.name)).environments
        assert (shop.deployed, shop.typical_s) == ({"production": production.current.commit}, 20)
        assert hidden.deployed["production"].title == "Ship hidden"
        await web.sign_in()
        response = await web.browser.get("/v1/home/details", params={"repository": names})
        assert ("Ship <b>totals</b>" in response.text, "hidden" in response.text) == (True, False)
        for count in (0, DETAILS_MAX + 1):
            assert (await web.browser.get("/v1/home/details", params={"repository": ["a"] * count})).status_code == 422


async def test_a_repository_beyond_the_limit_of_summaries_has_a_row_and_a_page(team: Team) -> None:
    views = [replace(team.list_views()[0], repository=f"acme/{number:02}") for number in range(60)]
    async with team.start() as web:
        assert len((await web.overview.get_home(views)).repositories) == 63
        [summary] = (await web.overview.summarize_repositories(views, "Acme/59")).repositories
    assert summary.repository == "acme/59"


async def test_a_repository_is_found_under_the_name_that_its_runs_have(team: Team) -> None:
    views = [replace(team.list_views()[0], repository="clone", bound_names=(team.shop.name,))]
    async with team.start() as web:
        [detail] = (await web.overview.list_details(views, ["clone"])).repositories
        [summary] = (await web.overview.summarize_repositories(views, detail.name_in_runs)).repositories
    assert (detail.name_in_runs, summary.repository) == (team.shop.name, "clone")


async def test_a_short_name_finds_a_repository_only_if_it_is_readable_and_unique(team: Team) -> None:
    async with team.start() as web:
        await web.sign_in()
        for name, expected in (("acme/shop", [team.shop.name]), ("acme/hidden", []), ("hop", [])):
            found = (await web.browser.get("/v1/repository-summaries", params={"repository": name})).json()
            assert [summary["repository"] for summary in found["repositories"]] == expected
        views = [*team.list_views(), replace(team.list_views()[0], repository="other.example/acme/shop")]
        assert (await web.overview.summarize_repositories(views, "acme/shop")).total == 0


@pytest.mark.system
async def test_the_filter_works_by_keyboard_and_is_kept_in_the_url(team: Team, chromium: Browser) -> None:
    script = """
        await rows.getByText("production").waitFor();
        const seen = [await rows.count(), await axe(page), await page.locator("main b b").count()];
        await page.keyboard.press("/");
        await page.keyboard.type("SHO");
        await page.getByText("1 of 2").waitFor();
        await page.reload();
        await page.getByText("1 of 2").waitFor();
        seen.push(new URL(page.url()).search, await page.evaluate(() => document.documentElement.scrollWidth));
        await page.getByLabel("Filter repositories").press("Enter");
        await page.getByRole("heading", { name: "Open pull requests" }).waitFor();
        seen.push(await page.locator("h1").innerText(), await axe(page));
        await page.goBack();
        await page.getByLabel("Filter repositories").fill("success");
        await rows.getByText("acme/docs").waitFor();
        return [...seen, await rows.count()];
    """
    async with team.serve(chromium, "write") as (_, visit):
        assert await visit(script) == [2, [], 0, "?filter=SHO", 390, "acme/shop", [], 1]


@pytest.mark.system
async def test_a_reader_sees_neither_the_row_nor_the_reasons_of_another_repository(
    team: Team, chromium: Browser
) -> None:
    script = """
        await rows.getByText("production").waitFor();
        await page.getByText("Your failing pull requests").waitFor();
        const texts = [await page.locator("main").innerText()];
        const buttons = await page.locator("main button").count();
        await rows.getByRole("link", { name: "acme/shop" }).click();
        await page.getByText("no path of acme/shop matches").waitFor();
        await page.locator("table.runs").waitFor();
        texts.push(await page.locator("main").innerText());
        await page.goto(page.url().replace("shop", "hidden"));
        await page.getByText("is not visible to you").waitFor();
        const reasons = await page.evaluate(async () => (await fetch("/v1/reasons")).text());
        return [texts.join() + reasons, buttons, await page.locator("main li, main td").count()];
    """
    team.ask_for_approval()
    async with team.serve(chromium) as (web, visit):
        for repository in (team.shop, team.hidden):
            reasons = (("ci.yml", f"no path of {repository.full_name} matches"),)
            record = ReasonRecord("refs/heads/main", "a" * 40, "", 0, 1, False, reasons)
            await publish_record(web.member.peer.node, repository.id, record)
        text, buttons, items = await visit(script)
    assert (text.count("no path of acme/shop matches"), "hidden" in text, buttons, items) == (2, False, 0, 0)


@pytest.mark.system
async def test_a_person_approves_from_the_home_page(team: Team, chromium: Browser) -> None:
    script = """
        await page.locator(".approval", { hasText: "Release 2" }).getByText("adds 2 commits").waitFor();
        const violations = await axe(page);
        const approve = page.getByRole("button", { name: "Approve" }).click();
        await Promise.all([page.waitForResponse(/approval$/), approve]);
        return violations;
    """
    run = team.ask_for_approval()
    async with team.serve(chromium, "write") as (web, visit):
        web.people.list_decidable = AsyncMock(return_value={"deploy (...)": True})
        assert await visit(script) == []
    assert web.people.calls == [(ADA, run, "deploy (...)")]


@pytest.mark.parametrize("decidable", [{}, {"deploy (...)": False}], ids=["no approver", "may only reject"])
async def test_a_person_is_offered_no_approval_that_they_cannot_give(team: Team, decidable: dict[str, bool]) -> None:
    team.ask_for_approval()
    async with team.start("write") as web:
        web.people.list_decidable = AsyncMock(return_value=decidable)
        await web.sign_in()
        assert (await web.browser.get("/v1/home/approvals")).json()["approvals"] == []


async def test_the_forge_is_asked_about_few_approvals_and_never_about_those_of_others(team: Team) -> None:
    runs = [team.ask_for_approval(f"team:{FORGE}/acme/release") for _ in range(APPROVAL_LOOKUPS_MAX + 1)]
    team.ask_for_approval(replace(ADA, id="8", login="bert").to_approver())
    async with team.start("write") as web:
        web.people.list_decidable = AsyncMock(return_value={})
        await web.sign_in()
        await web.browser.get("/v1/home/approvals")
    assert [call.args[1] for call in web.people.list_decidable.call_args_list] == runs[:0:-1]


@pytest.mark.system
async def test_a_new_approval_never_takes_the_click_for_another(team: Team, chromium: Browser) -> None:
    script = """
        const { approvals: [first] } = await page.evaluate(async () => (await fetch("/v1/home/approvals")).json());
        const second = { ...first, job: "other", run: { ...first.run, title: "Unreviewed" } };
        let approvals = [first];
        await page.route("**/v1/home/approvals", (route) => route.fulfill({ json: { approvals, again_s: 0.1 } }));
        await page.reload();
        await page.locator(".approval").getByText("adds 2 commits").waitFor();
        approvals = [second, first];
        await page.getByText("Unreviewed").waitFor();
        const titles = await page.locator(".approval .pair b").allInnerTexts();
        await page.getByRole("button", { name: "Approve" }).last().click({ trial: true });
        await page.evaluate(() => {
            const button = [...document.querySelectorAll(".approval button.main")].at(-1);
            window.onceMoved = new Promise((resolve) => new MutationObserver(() => {
                if (!document.querySelectorAll(".approval")[1]) resolve(getComputedStyle(button).pointerEvents);
            }).observe(document.body, { subtree: true, childList: true }));
        });
        approvals = [second];
        return [titles, await page.evaluate(() => onceMoved)];
    """
    team.ask_for_approval()
    async with team.serve(chromium, "write") as (web, visit):
        web.people.list_decidable = AsyncMock(return_value={"deploy (...)": True})
        assert await visit(script) == [["Release 2", "Unreviewed"], "none"]


@pytest.mark.system
async def test_a_pull_request_does_not_show_the_result_of_an_older_commit(team: Team, chromium: Browser) -> None:
    script = """
        await rows.getByRole("link", { name: "acme/shop" }).click();
        await page.getByRole("heading", { name: "Not started" }).waitFor();
        return page.locator("article", { hasText: "Open pull requests" }).locator("li").allTextContents();
    """
    async with team.serve(chromium) as (web, visit):
        web.member.wall_ms = unix_ms()
        for number, time_ms in ((3, unix_ms()), (2, 1)):
            record = ReasonRecord(f"pull/{number}", "a" * 40, "", 0, time_ms, True, (("", "it has merge conflicts"),))
            await publish_record(web.member.peer.node, team.shop.id, record)
        newest, resolved, _ = await visit(script)
    assert ("success" in newest, "merge conflicts" in newest, "merge conflicts" in resolved) == (False, True, False)


async def test_history_follows_a_rename_and_not_the_name(team: Team) -> None:
    old_name = team.shop.name
    async with team.start() as web:
        node = web.member.peer.node
        await web.overview.get_home(team.list_views())
        team.shop = replace(team.shop, name=f"{old_name}-2", mode="added", former_names=old_name)
        await save_repository(node, team.shop)
        team.hidden = replace(team.hidden, mode="added")
        await save_repository(node, team.hidden)
        await delete_repository(node, team.hidden.id)
        team.hidden = replace(team.hidden, id="recreated")
        await save_repository(node, team.hidden)
        home = await web.overview.get_home(team.list_views())
    rows = {row.repository: row for row in home.repositories}
    assert old_name not in rows
    assert rows[team.shop.name].results == ("success", "success", "failure")
    assert rows[team.hidden.name].results == ()
    assert rows[f"{team.hidden.name} (former)"].results


@pytest.mark.system
async def test_an_interrupted_deployment_is_shown_wherever_the_version_is(team: Team, chromium: Browser) -> None:
    organization = team.organization
    organization.push(team.shop, "success", environment="production")
    run = run_of(organization._write(*organization.events[-3].ops))
    organization._write(claim(run, "deploy"))
    organization._write(cancel(run))
    team.ask_for_approval()
    script = """
        await page.getByText("production: interrupted on").waitFor();
        await page.getByText("so the environment may be partly changed").waitFor();
        await page.locator("a.deployed").click();
        return page.locator("article .notice").innerText();
    """
    async with team.serve(chromium, "write") as (web, visit):
        web.people.list_decidable = AsyncMock(return_value={"deploy (...)": True})
        assert "was interrupted on" in await visit(script)
