"""Tests for finding who moved a ref. The entries have the form that Gitea 1.25 sends."""

import json
from collections.abc import AsyncGenerator

import httpx
import pytest
import trio
from trio.testing import MockClock

from coterie.forge.client.api import GitHubApi
from coterie.forge.events.pushers import WAIT_S_MAX, PusherFinder, read_webhook_pushers
from coterie.forge.hosts import apply_kind, parse_host
from coterie.source.git.changes import NULL_SHA
from coterie_protocols.clock.people import UNKNOWN_USER

MAIN, GOOD, BAD = "refs/heads/main", "a" * 40, "b" * 40
Feed = list[dict[str, object]]


def make_entry(login: str, after: str, ref: str = MAIN) -> dict[str, object]:
    content = json.dumps({"Commits": [{"Sha1": GOOD}], "HeadCommit": {"Sha1": after}}, separators=(",", ":"))
    operation = "delete_branch" if after == NULL_SHA else "commit_repo"
    return {"op_type": operation, "ref_name": ref, "act_user": {"login": login}, "content": content}


@pytest.fixture
def feed() -> Feed:
    """The repository's activities, newest first."""
    return [make_entry("carol", GOOD, "refs/heads/other"), make_entry("bob", BAD), make_entry("ada", GOOD)]


@pytest.fixture
async def finder(feed: Feed) -> AsyncGenerator[PusherFinder]:
    def serve(request: httpx.Request) -> httpx.Response:
        """Unlike Gitea's other lists, the feed has no `Link` header."""
        size, page = int(request.url.params["limit"]), int(request.url.params.get("page", 1))
        return httpx.Response(200, json=feed[(page - 1) * size :][:size], headers={"X-Total-Count": str(len(feed))})

    async with httpx.AsyncClient(transport=httpx.MockTransport(serve)) as http:
        host = apply_kind(parse_host("https://forge.test", {}), "gitea")
        yield PusherFinder(GitHubApi(host, None, http), "acme/app", {})


@pytest.mark.parametrize("after", [GOOD, NULL_SHA])
async def test_a_late_entry_is_awaited_and_an_earlier_push_of_the_commit_does_not_count(
    autojump_clock: MockClock, finder: PusherFinder, feed: Feed, after: str
) -> None:
    async def record_push() -> None:
        await trio.sleep(2)
        feed.insert(0, make_entry("dave", after))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(record_push)
        assert await finder.find(MAIN, BAD, after) == "dave"


async def test_all_unrecorded_pushes_of_a_sync_share_one_deadline(
    autojump_clock: MockClock, finder: PusherFinder
) -> None:
    start = trio.current_time()
    for name in "abc":
        assert await finder.find(f"refs/heads/{name}", NULL_SHA, GOOD) == UNKNOWN_USER
    assert await finder.find(MAIN, GOOD, BAD) == "bob"
    assert trio.current_time() - start < 2 * WAIT_S_MAX


async def test_an_entry_on_a_later_page_is_found(autojump_clock: MockClock, finder: PusherFinder, feed: Feed) -> None:
    feed[:0] = [make_entry("carol", GOOD, f"refs/heads/b{number}") for number in range(120)]
    assert (await finder.find(MAIN, GOOD, BAD), finder.api.requests) == ("bob", 3)


async def test_a_push_from_the_backlog_is_not_awaited_again(autojump_clock: MockClock, finder: PusherFinder) -> None:
    start = trio.current_time()
    assert await finder.find("refs/heads/old", NULL_SHA, GOOD, seen_at=start - WAIT_S_MAX) == UNKNOWN_USER
    assert (trio.current_time(), finder.api.requests) == (start, 1)


async def test_a_webhook_names_the_pusher_of_its_own_commit_only(finder: PusherFinder) -> None:
    delivery = {"ref": MAIN, "after": "c" * 40, "head_commit": {"id": GOOD}, "sender": {"login": "erin"}}
    finder.logins |= {update: push.login for update, push in read_webhook_pushers(delivery).items()}
    assert (await finder.find(MAIN, BAD, GOOD), finder.api.requests) == ("erin", 0)
    assert await finder.find(MAIN, GOOD, BAD) == "bob"


@pytest.mark.parametrize(
    ("pushes", "expected"),
    [
        ([("ada", [BAD, GOOD])], "ada"),
        ([("ada", [GOOD]), ("ada", [BAD]), ("bob", [BAD, GOOD])], "bob"),
        ([("ada", [GOOD]), ("ada", [BAD])], None),  # the push that restored the head is not listed yet
        ([("ada", [GOOD, BAD])], None),
        ([], None),
    ],
)
async def test_a_timeline_names_the_pusher_only_if_its_last_push_ends_at_the_head(
    pushes: list[tuple[str, list[str]]], expected: str | None
) -> None:
    entries = [
        {"type": "pull_push", "user": {"login": login}, "body": json.dumps({"commit_ids": ids}, separators=(",", ":"))}
        for login, ids in pushes
    ]
    entries.append({"type": "comment", "user": {"login": "eve"}, "body": f'{{"commit_ids":["{GOOD}"]}}'})
    async with httpx.AsyncClient(transport=httpx.MockTransport(lambda _: httpx.Response(200, json=entries))) as http:
        api = GitHubApi(apply_kind(parse_host("https://forge.test", {}), "gitea"), None, http)
        assert (await PusherFinder(api, "acme/app", {}).find_in_timeline(1, GOOD)).get("login") == expected
