"""The Gitea and Forgejo routes that Coterie uses. Forgejo has no route for disabling a workflow."""

import base64
from typing import Any

from support.github_double.double import Call, Reply, Route, document, refused
from support.github_double.rest import add_status, statuses, with_repo
from support.github_double.world import Repo, oid_of, rfc3339

VERSIONS = {"gitea": "1.27.0", "forgejo": "15.0.1+gitea-1.22.0"}
FOLDERS = (".forgejo/workflows", ".gitea/workflows", ".github/workflows")


def shown_repo(repo: Repo) -> dict[str, Any]:
    return {
        "id": repo.id,
        "name": repo.name,
        "full_name": repo.full_name,
        "private": repo.private,
        "archived": repo.archived,
        "fork": repo.fork,
        "empty": not repo.files,
        "default_branch": repo.branch,
        "updated_at": rfc3339(repo.pushed),
        "owner": {"id": owner_id(repo.owner), "login": repo.owner},
    }


def owner_id(name: str) -> int:
    """Derive a stable numeric ID from an owner's name."""
    return int(oid_of("blob", name.lower().encode())[:6], 16)


def owner(call: Call) -> Reply:
    """Return a user or an organization."""
    name = call.parameters.get("org") or call.parameters["username"]
    is_user = name.lower() in call.double.world.users
    if ("org" in call.parameters) == is_user or not (is_user or call.double.world.of_owner(name)):
        return refused(404, "user redirect does not exist")
    payload = {"id": owner_id(name)}
    return document({**payload, ("username" if "org" in call.parameters else "login"): name})


def search(call: Call) -> Reply:
    """List the repositories of an owner."""
    requested_id = int(call.query["uid"])
    repos = [repo for repo in call.double.world.repos.values() if owner_id(repo.owner) == requested_id]
    visible = [repo for repo in repos if call.token or not repo.private]
    visible.sort(key=lambda repo: repo.pushed if call.query.get("sort") == "updated" else repo.id)
    if call.query.get("order") == "desc":
        visible.reverse()
    return call.page([shown_repo(repo) for repo in visible], lambda items: {"ok": True, "data": items})


def contents(call: Call, repo: Repo) -> Reply:
    """List a directory."""
    path = call.parameters["filepath"]
    entries = repo.entries(path)
    if not entries:
        return refused(404, "The target couldn't be found.")
    return document(
        [
            {
                "name": name,
                "path": f"{path}/{name}",
                "type": "dir" if text is None else "file",
                "size": len(text or b""),
                "sha": repo.tree_oid(f"{path}/{name}") if text is None else oid_of("blob", text),
            }
            for name, text in entries.items()
        ]
    )


def blob(call: Call, repo: Repo) -> Reply:
    text = next((text for text in repo.files.values() if oid_of("blob", text) == call.parameters["sha"]), None)
    if text is None:
        return refused(404, "The target couldn't be found.")
    payload = {
        "content": base64.b64encode(text).decode(),
        "encoding": "base64",
        "sha": oid_of("blob", text),
        "size": len(text),
    }
    return document(payload)


def workflows(call: Call, repo: Repo) -> Reply:
    """List the workflows in the first nonempty workflow directory. Their IDs are their file names."""
    directory = next((directory for directory in FOLDERS[1:] if repo.entries(directory)), "")
    items = [
        {
            "id": name,
            "name": name,
            "path": f"{directory}/{name}",
            "state": "disabled" if name in repo.disabled else "active",
        }
        for name in repo.entries(directory)
    ]
    return document({"total_count": len(items), "workflows": items})


def disable(call: Call, repo: Repo) -> Reply:
    """Disable a workflow by file name."""
    repo.disabled.add(call.parameters["workflow_id"])
    return Reply(204)


REPO = "/repos/{owner}/{repo}"
ROUTES: dict[str, Route] = {
    "GET /version": lambda call: document({"version": VERSIONS[call.double.kind]}),
    "GET /orgs/{org}": owner,
    "GET /users/{username}": owner,
    "GET /repos/search": search,
    f"GET {REPO}": with_repo(lambda _, repo: document(shown_repo(repo))),
    f"GET {REPO}/contents/{{filepath}}": with_repo(contents),
    f"GET {REPO}/git/blobs/{{sha}}": with_repo(blob),
    f"GET {REPO}/actions/workflows": with_repo(workflows),
    f"PUT {REPO}/actions/workflows/{{workflow_id}}/disable": with_repo(disable),
    f"POST {REPO}/statuses/{{sha}}": with_repo(add_status),
    f"GET {REPO}/commits/{{ref}}/statuses": with_repo(statuses),
}


def routes_of(kind: str) -> dict[str, Route]:
    """Return the routes of Gitea or Forgejo."""
    return {route: handler for route, handler in ROUTES.items() if kind == "gitea" or "/actions/workflows" not in route}
