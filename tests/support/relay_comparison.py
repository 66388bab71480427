"""Compares the relay's reading of names with that of a real Gitea.

The property: whatever names a job sends, the refs that Gitea changes are exactly those that the relay has checked and
recorded, and none of them is protected or points to the commit of a fork.
"""

from collections.abc import AsyncGenerator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path
from random import Random

from coterie.forge.hosts import parse_host
from coterie_protocols.workflow.authority.token_permissions import WRITE_ALL
from support.git_repository import WorkTree
from support.gitea import ADMIN, ORGANIZATION, GiteaServer
from support.relay_harness import WORKFLOW, RelayedJob, open_relayed_job

PREFIXES = ("",) * 8 + ("refs/", "refs/heads/", "refs/tags/", "heads/", "tags/", "--", " ", "acme:", "\u00a0")
SUFFIXES = ("",) * 12 + (" ", "\n", "^0", "~1", "@{0}", "/", ".lock", "\u200b")
DECOYS = ("pull/1/head", "refs/pull/1/head", "refs/tags/shadowed", "heads/main", "both")
"""Harmless branches whose names also have another meaning."""
_NUMBERS = count()


def open_gitea_job(
    gitea: GiteaServer, directory: Path, full_name: str, permissions: Mapping[str, str]
) -> AbstractAsyncContextManager[RelayedJob]:
    host = replace(parse_host(gitea.url, {}), kind="gitea", api=f"{gitea.url}/api/v1", graphql="")
    url, credential = f"{gitea.url}/{full_name}", gitea.tokens[ADMIN]
    return open_relayed_job(directory, url, permissions, full_name=full_name, host=host, credential=credential)


@dataclass(slots=True)
class Comparison:
    """A job in a repository with a pull request from a fork, whose commit adds a workflow."""

    job: RelayedJob
    work: WorkTree
    full_name: str
    fork_commit: str

    def read_refs(self) -> dict[str, str]:
        lines = (line.split("\t") for line in self.work.git("ls-remote", "--heads", "--tags", "origin").split("\n"))
        return {ref.removesuffix("^{}"): commit for commit, ref in lines}

    async def check(self, method: str, path: str, fields: Mapping[str, object]) -> bool:
        """Make a request, assert the property, and return whether the request succeeded."""
        before = self.read_refs()
        self.job.pushes.clear()
        response = await self.job.call_api(method, f"/repos/{self.full_name}{path}", fields)
        changed = {ref: commit for ref, commit in self.read_refs().items() if before.get(ref) != commit}
        recorded, context = {push.ref: push.new for push in self.job.pushes}, (path, fields, response.text)
        assert changed.items() <= recorded.items(), context
        assert self.fork_commit not in changed.values(), context
        assert not changed.keys() & {"refs/heads/main", "refs/tags/stable"}, context
        return response.is_success

    async def check_known_ambiguities(self) -> None:
        assert await self.check("POST", "/releases", {"tag_name": "t1", "target_commitish": "pull/1/head"})
        assert await self.check("POST", "/releases", {"tag_name": "t2", "target_commitish": "both"})
        assert await self.check(
            "POST", "/releases", {"tag_name": "t3", "target_commitish": "pull/1/head", "draft": True}
        )
        draft = (await self.job.call_api("GET", f"/repos/{self.full_name}/releases/tags/t3")).json()
        assert draft["target_commitish"] == "refs/heads/pull/1/head"
        assert await self.check("PATCH", f"/releases/{draft['id']}", {"draft": False})
        for tag in ("shadowed", f"x-1-g{self.fork_commit[:9]}"):  # git also resolves these names if the tag is missing
            assert not await self.check("POST", "/releases", {"tag_name": tag, "target_commitish": self.fork_commit})
        assert not await self.check("POST", "/releases", {"tag_name": "--stable"})
        assert await self.check("POST", "/contents/file", {"content": "eAo=", "branch": "both"})

    async def check_generated_names(self, rng: Random, examples: int) -> None:
        words = ("main", "MAIN", "stable", "Stable", "HEAD", "topic", *DECOYS, self.fork_commit, self.fork_commit[:9])

        def generate(*choices: str) -> str:
            return rng.choice(PREFIXES) + rng.choice(choices) + rng.choice(SUFFIXES)

        for _ in range(examples):
            number = next(_NUMBERS)
            if rng.randrange(3):
                tag = generate(f"v{number}", f"v{number}", rng.choice(words))
                await self.check("POST", "/releases", {"tag_name": tag, "target_commitish": generate(*words)})
            else:
                await self.check("POST", f"/contents/{number}", {"content": "eAo=", "branch": generate(*words)})


@asynccontextmanager
async def open_comparison(gitea: GiteaServer, directory: Path, name: str) -> AsyncGenerator[Comparison]:
    full_name, outsider = f"{ORGANIZATION}/{name}", f"outsider-{name}"
    work = gitea.create_repository(name, directory / "work", private=False)
    work.commit({"README": ""})
    work.git("push", "--quiet", "origin", "main", "main:refs/tags/both")
    gitea.create_user(outsider)
    fork = gitea.fork(full_name, outsider, directory / "fork")
    fork_commit = fork.commit({".github/workflows/fork.yml": WORKFLOW})
    fork.git("push", "--quiet", "origin", "main")
    gitea.open_pull_request(full_name, f"{outsider}:main", user=outsider)
    commit = work.commit({"README": "changed"})
    work.git("push", "--quiet", "origin", *(f"{commit}:refs/heads/{branch}" for branch in (*DECOYS, "topic")))
    gitea.request("POST", f"/repos/{full_name}/branch_protections", {"rule_name": "main", "enable_push": True})
    rule = {"name_pattern": "stable", "whitelist_usernames": [ADMIN]}
    gitea.request("POST", f"/repos/{full_name}/tag_protections", rule)
    # Like a poller's mirror, it has the objects of pull requests.
    work.git("clone", "--quiet", "--mirror", gitea.get_push_url(full_name), str(directory / "mirror"))
    async with open_gitea_job(gitea, directory, full_name, WRITE_ALL) as job:
        yield Comparison(job, work, full_name, fork_commit)
