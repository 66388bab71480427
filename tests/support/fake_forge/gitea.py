"""The Gitea and Forgejo routes that Coterie uses. Forgejo has no route for disabling a workflow."""

import base64
from typing import Any

from support.fake_forge.forge import Reply, Route, RouteCall, make_error_reply, make_json_reply
from support.fake_forge.rest import add_status, list_statuses, with_repo
from support.fake_forge.state import Repo, compute_oid, format_rfc3339

VERSIONS = {"gitea": "1.27.0", "forgejo": "15.0.1+gitea-1.22.0"}
WORKFLOW_DIRS = (".forgejo/workflows", ".gitea/workflows", ".github/workflows")


def serialize_repo(repo: Repo) -> dict[str, Any]:
    return {
        "id": repo.id,
        "name": repo.name,
        "full_name": repo.full_name,
        "private": repo.private,
        "archived": repo.archived,
        "fork": repo.fork,
        "mirror": repo.mirror,
        "empty": not repo.files,
        "default_branch": repo.branch,
        "updated_at": format_rfc3339(repo.pushed_at),
        "owner": {"id": compute_owner_id(repo.owner), "login": repo.owner},
    }


def compute_owner_id(name: str) -> int:
    """Derive a stable numeric ID from an owner's name."""
    return int(compute_oid("blob", name.lower().encode())[:6], 16)


def get_owner(call: RouteCall) -> Reply:
    """Return a user or an organization."""
    name = call.parameters.get("org") or call.parameters["username"]
    is_user = name.lower() in call.forge.state.users
    if ("org" in call.parameters) == is_user or not (is_user or call.forge.state.list_repos(name)):
        return make_error_reply(404, "user redirect does not exist")
    payload = {"id": compute_owner_id(name)}
    return make_json_reply({**payload, ("username" if "org" in call.parameters else "login"): name})


def search_repos(call: RouteCall) -> Reply:
    """List the repositories of an owner."""
    requested_id = int(call.query["uid"])
    repos = [repo for repo in call.forge.state.repos.values() if compute_owner_id(repo.owner) == requested_id]
    visible = [repo for repo in repos if call.token or not repo.private]
    visible.sort(key=lambda repo: repo.pushed_at if call.query.get("sort") == "updated" else repo.id)
    if call.query.get("order") == "desc":
        visible.reverse()
    return call.paginate([serialize_repo(repo) for repo in visible], lambda items: {"ok": True, "data": items})


def list_contents(call: RouteCall, repo: Repo) -> Reply:
    """List a directory."""
    path = call.parameters["filepath"]
    entries = repo.list_entries(path)
    if not entries:
        return make_error_reply(404, "The target couldn't be found.")
    return make_json_reply(
        [
            {
                "name": name,
                "path": f"{path}/{name}",
                "type": "dir" if text is None else "file",
                "size": len(text or b""),
                "sha": repo.compute_tree_oid(f"{path}/{name}") if text is None else compute_oid("blob", text),
            }
            for name, text in entries.items()
        ]
    )


def get_blob(call: RouteCall, repo: Repo) -> Reply:
    text = next((text for text in repo.files.values() if compute_oid("blob", text) == call.parameters["sha"]), None)
    if text is None:
        return make_error_reply(404, "The target couldn't be found.")
    payload = {
        "content": base64.b64encode(text).decode(),
        "encoding": "base64",
        "sha": compute_oid("blob", text),
        "size": len(text),
    }
    return make_json_reply(payload)


def list_workflows(call: RouteCall, repo: Repo) -> Reply:
    """List the workflows in the first nonempty workflow directory. Their IDs are their file names."""
    directory = next((directory for directory in WORKFLOW_DIRS[1:] if repo.list_entries(directory)), "")
    items = [
        {
            "id": name,
            "name": name,
            "path": f"{directory}/{name}",
            "state": "disabled" if name in repo.disabled else "active",
        }
        for name in repo.list_entries(directory)
    ]
    return make_json_reply({"total_count": len(items), "workflows": items})


def disable_workflow(call: RouteCall, repo: Repo) -> Reply:
    """Disable a workflow by file name."""
    repo.disabled.add(call.parameters["workflow_id"])
    return Reply(204)


def list_pulls(call: RouteCall, repo: Repo) -> Reply:
    """List pull requests. A head may name a fork under `repo`."""

    def serialize(pull: dict[str, Any]) -> dict[str, Any]:
        head, base = call.forge.state.repos.get(pull["head"].get("repo", ""), repo), serialize_repo(repo)
        sides = {"head": {**pull["head"], "repo": serialize_repo(head)}, "base": {**pull["base"], "repo": base}}
        return {**pull, **sides, "user": {"login": head.owner}}

    return call.paginate([serialize(pull) for pull in reversed(repo.pulls) if pull["state"] == call.query["state"]])


REPO = "/repos/{owner}/{repo}"
ROUTES: dict[str, Route] = {
    "GET /version": lambda call: make_json_reply({"version": VERSIONS[call.forge.kind]}),
    "GET /orgs/{org}": get_owner,
    "GET /users/{username}": get_owner,
    "GET /repos/search": search_repos,
    f"GET {REPO}": with_repo(lambda _, repo: make_json_reply(serialize_repo(repo))),
    f"GET {REPO}/contents/{{filepath}}": with_repo(list_contents),
    f"GET {REPO}/git/blobs/{{sha}}": with_repo(get_blob),
    f"GET {REPO}/actions/workflows": with_repo(list_workflows),
    f"PUT {REPO}/actions/workflows/{{workflow_id}}/disable": with_repo(disable_workflow),
    f"GET {REPO}/pulls": with_repo(list_pulls),
    f"GET {REPO}/releases": with_repo(lambda call, repo: call.paginate(repo.releases[::-1])),
    f"POST {REPO}/statuses/{{sha}}": with_repo(add_status),
    f"GET {REPO}/commits/{{ref}}/statuses": with_repo(list_statuses),
}


def get_routes(kind: str) -> dict[str, Route]:
    """Return the routes of Gitea or Forgejo."""
    return {route: handler for route, handler in ROUTES.items() if kind == "gitea" or "/actions/workflows" not in route}
