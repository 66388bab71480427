"""GitHub's REST routes for repositories, files, workflows, statuses and checks."""

import base64
from collections.abc import Callable
from typing import Any

from support.github_double.double import Call, Reply, Route, document, refused
from support.github_double.graph import graphql
from support.github_double.world import Repo, oid_of, rfc3339

WORKFLOWS = ".github/workflows"


def with_repo(route: Callable[[Call, Repo], Reply]) -> Route:
    """Wrap a handler of a repository route. Respond with 404 if the repository is missing or hidden from the caller."""

    def handle(call: Call) -> Reply:
        repo = call.double.world.repos.get(f"{call.parameters['owner']}/{call.parameters['repo']}".lower())
        if repo is None or (repo.private and not call.token):
            return refused(404, "Not Found")
        if repo.owner in call.double.sso:
            sso_url = f"https://github.com/orgs/{repo.owner}/sso?authorization_request=A1"
            return refused(
                403,
                "Resource protected by organization SAML enforcement.",
                {"X-GitHub-SSO": f"required; url={sso_url}"},
            )
        return refused(500, "Server Error") if repo.fails else route(call, repo)

    return handle


def shown_repo(call: Call, repo: Repo, schema: str = "minimal-repository") -> dict[str, Any]:
    owner = call.double.description.filled("simple-user", {"login": repo.owner})
    payload = {
        "id": repo.id,
        "name": repo.name,
        "full_name": repo.full_name,
        "private": repo.private,
        "archived": repo.archived,
        "disabled": False,
        "fork": repo.fork,
        "default_branch": repo.branch,
        "pushed_at": rfc3339(repo.pushed),
        "owner": owner,
        "size": len(repo.files),
    }
    return call.double.description.filled(schema, payload)


def repos_of(call: Call) -> Reply:
    """List the repositories of an organization, or the public repositories of a user."""
    owner = call.parameters.get("org") or call.parameters["username"]
    is_user = owner.lower() in call.double.world.users
    repos = call.double.world.of_owner(owner)
    if (not repos and not is_user) or ("org" in call.parameters and is_user):
        return refused(404, "Not Found")
    visible = [repo for repo in repos if not repo.private or (call.token and not is_user)]
    return call.page([shown_repo(call, repo) for repo in _sorted(call, visible)])


def own_repos(call: Call) -> Reply:
    """List the repositories of the authenticated user."""
    repos = [repo for login in call.double.world.users for repo in call.double.world.of_owner(login)]
    return call.page([shown_repo(call, repo, "repository") for repo in _sorted(call, repos)])


def _sorted(call: Call, repos: list[Repo]) -> list[Repo]:
    return repos if call.query.get("sort") == "pushed" else sorted(repos, key=lambda repo: repo.full_name)


def user(call: Call) -> Reply:
    """Return the authenticated user."""
    name = min(call.double.world.users, default="ada")
    return (
        document(call.double.description.filled("private-user", {"login": name})) if call.token else refused(401, "no")
    )


def account(call: Call) -> Reply:
    """Return a user or an organization."""
    name = call.parameters["username"]
    is_user = name.lower() in call.double.world.users
    if not is_user and not call.double.world.of_owner(name):
        return refused(404, "Not Found")
    payload = {"login": name, "type": "User" if is_user else "Organization"}
    return document(call.double.description.filled("public-user", payload))


def contents(call: Call, repo: Repo) -> Reply:
    """Return a file or a directory listing."""
    path = call.parameters["path"]
    if path in repo.files:
        return Reply(200, {"Content-Type": "application/vnd.github.raw+json"}, (repo.files[path],))
    entries = repo.entries(path)
    if not entries:
        return refused(404, "Not Found")
    return document([_entry(call, repo, f"{path}/{name}", text) for name, text in entries.items()])


def _entry(call: Call, repo: Repo, path: str, text: bytes | None) -> dict[str, Any]:
    oid = repo.tree_oid(path) if text is None else oid_of("blob", text)
    links = {"git": "", "html": "", "self": ""}
    payload = {
        "type": "dir" if text is None else "file",
        "size": len(text or b""),
        "name": path.rpartition("/")[2],
        "path": path,
    }
    return {**payload, "sha": oid, "url": "", "git_url": "", "html_url": "", "download_url": "", "_links": links}


def blob(call: Call, repo: Repo) -> Reply:
    text = next((text for text in repo.files.values() if oid_of("blob", text) == call.parameters["file_sha"]), None)
    if text is None:
        return refused(404, "Not Found")
    if "raw" in call.asked.headers.get("accept", ""):
        return Reply(200, {"Content-Type": "application/vnd.github.raw+json"}, (text,))
    payload = {
        "content": base64.b64encode(text).decode(),
        "encoding": "base64",
        "sha": oid_of("blob", text),
        "size": len(text),
    }
    return document({**payload, "url": "", "node_id": ""})


def workflows(call: Call, repo: Repo) -> Reply:
    """List the workflows and their states, including a dynamic workflow that has no file."""
    paths = [path for path in sorted(repo.files) if path.startswith(f"{WORKFLOWS}/")]
    paths.append("dynamic/dependabot/dependabot-updates")
    entries = [
        call.double.description.filled(
            "workflow",
            {
                "id": index + 1,
                "name": path,
                "path": path,
                "state": "disabled_manually" if path in repo.disabled else "active",
            },
        )
        for index, path in enumerate(paths)
    ]
    return call.page(entries, lambda items: {"total_count": len(entries), "workflows": items})


def switch_workflow(call: Call, repo: Repo) -> Reply:
    """Disable or enable a workflow by file name."""
    path = f"{WORKFLOWS}/{call.parameters['workflow_id']}"
    if path not in repo.files:
        return refused(404, "Not Found")
    (repo.disabled.add if call.path.endswith("/disable") else repo.disabled.discard)(path)
    return Reply(204)


def add_status(call: Call, repo: Repo) -> Reply:
    payload = {"id": len(repo.statuses) + 1, "sha": call.parameters["sha"], "context": "default", **call.body}
    repo.statuses.append(payload)
    return document(
        call.double.description.filled("status", {key: payload[key] for key in payload if key != "sha"}), 201
    )


def statuses(call: Call, repo: Repo) -> Reply:
    """List the statuses of a commit, newest first."""
    matching = [status for status in reversed(repo.statuses) if status["sha"] == call.parameters["ref"]]
    return call.page(
        [call.double.description.filled("status", {k: status[k] for k in status if k != "sha"}) for status in matching]
    )


def add_check(call: Call, repo: Repo) -> Reply:
    """Create a check run. GitHub allows this only for Apps, whose tokens start with `ghs_`."""
    if not call.token.startswith("ghs_"):
        return refused(403, "You must authenticate via a GitHub App.")
    repo.checks.append({"id": len(repo.checks) + 1, "status": "queued", "annotations": [], **call.body})
    return document(_check(call, repo.checks[-1]), 201)


def change_check(call: Call, repo: Repo) -> Reply:
    number = int(call.parameters["check_run_id"])
    if not call.token.startswith("ghs_") or number > len(repo.checks):
        return refused(404, "Not Found")
    repo.checks[number - 1] |= call.body
    return document(_check(call, repo.checks[number - 1]))


def checks(call: Call, repo: Repo) -> Reply:
    check_runs = [_check(call, check) for check in repo.checks if check["head_sha"] == call.parameters["ref"]]
    return call.page(check_runs, lambda items: {"total_count": len(check_runs), "check_runs": items})


def _check(call: Call, check: dict[str, Any]) -> dict[str, Any]:
    payload = {
        key: check[key] for key in ("id", "name", "head_sha", "status", "conclusion", "external_id") if key in check
    }
    return call.double.description.filled("check-run", payload)


def add_comment(call: Call, repo: Repo) -> Reply:
    number = len(repo.comments) + 1
    url = f"https://github.test/{repo.full_name}/commit/{call.parameters['commit_sha']}#commitcomment-{number}"
    repo.comments.append({"id": number, "commit_id": call.parameters["commit_sha"], "html_url": url, **call.body})
    return document(call.double.description.filled("commit-comment", repo.comments[-1]), 201)


def change_comment(call: Call, repo: Repo) -> Reply:
    number = int(call.parameters["comment_id"])
    if number > len(repo.comments):
        return refused(404, "Not Found")
    repo.comments[number - 1] |= call.body
    return document(call.double.description.filled("commit-comment", repo.comments[number - 1]))


def comments(call: Call, repo: Repo) -> Reply:
    """List the comments on a commit, oldest first."""
    matching = [comment for comment in repo.comments if comment["commit_id"] == call.parameters["commit_sha"]]
    return call.page([call.double.description.filled("commit-comment", comment) for comment in matching])


def installation(call: Call, repo: Repo) -> Reply:
    """Return the installation of the App that the JWT identifies."""
    if call.token.count(".") != 2:
        return refused(401, "A JSON web token could not be decoded")
    if not repo.apps:
        return refused(404, "Not Found")
    return document(call.double.description.filled("installation", {"id": 77}))


def app_token(call: Call) -> Reply:
    """Issue a token that is valid for one hour."""
    if call.token.count(".") != 2:
        return refused(401, "A JSON web token could not be decoded")
    token = f"ghs_{len(call.double.tokens)}"
    call.double.tokens.add(token)
    payload = {
        "token": token,
        "expires_at": rfc3339(int(call.double.clock()) + 3600),
        "permissions": {"checks": "write"},
    }
    return document(call.double.description.filled("installation-token", payload), 201)


def rate_limit(call: Call) -> Reply:
    resources = {}
    for bucket in ("core", "graphql"):
        quota = call.double.quota(call.token, bucket)
        resources[bucket] = {"limit": quota.limit, "remaining": quota.remaining, "reset": quota.reset, "used": 0}
    resources["search"] = {"limit": 30, "remaining": 30, "reset": 0, "used": 0}
    return document({"resources": resources, "rate": resources["core"]})


REPO = "/repos/{owner}/{repo}"
ROUTES: dict[str, Route] = {
    "POST /graphql": graphql,
    "GET /rate_limit": rate_limit,
    "GET /user": user,
    "GET /users/{username}": account,
    "GET /user/repos": own_repos,
    "GET /orgs/{org}/repos": repos_of,
    "GET /users/{username}/repos": repos_of,
    f"GET {REPO}": with_repo(lambda call, repo: document(shown_repo(call, repo, "full-repository"))),
    f"GET {REPO}/contents/{{path}}": with_repo(contents),
    f"GET {REPO}/git/blobs/{{file_sha}}": with_repo(blob),
    f"GET {REPO}/actions/workflows": with_repo(workflows),
    f"PUT {REPO}/actions/workflows/{{workflow_id}}/disable": with_repo(switch_workflow),
    f"PUT {REPO}/actions/workflows/{{workflow_id}}/enable": with_repo(switch_workflow),
    f"POST {REPO}/statuses/{{sha}}": with_repo(add_status),
    f"GET {REPO}/commits/{{ref}}/statuses": with_repo(statuses),
    f"POST {REPO}/check-runs": with_repo(add_check),
    f"PATCH {REPO}/check-runs/{{check_run_id}}": with_repo(change_check),
    f"GET {REPO}/commits/{{ref}}/check-runs": with_repo(checks),
    f"GET {REPO}/commits/{{commit_sha}}/comments": with_repo(comments),
    f"POST {REPO}/commits/{{commit_sha}}/comments": with_repo(add_comment),
    f"PATCH {REPO}/comments/{{comment_id}}": with_repo(change_comment),
    f"GET {REPO}/installation": with_repo(installation),
    "POST /app/installations/{installation_id}/access_tokens": app_token,
}
