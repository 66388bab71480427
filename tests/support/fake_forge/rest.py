"""GitHub's REST routes for repositories, files, workflows, statuses and checks."""

import base64
from collections.abc import Callable
from datetime import datetime
from typing import Any

from support.fake_forge.forge import Reply, Route, RouteCall, make_error_reply, make_json_reply
from support.fake_forge.graphql_api import handle_graphql
from support.fake_forge.state import Repo, compute_oid, format_rfc3339

WORKFLOWS = ".github/workflows"
OWNER_ID = 500


def with_repo(route: Callable[[RouteCall, Repo], Reply]) -> Route:
    """Wrap a handler of a repository route. Respond with 404 if the repository is missing or hidden from the caller."""

    def handle(call: RouteCall) -> Reply:
        repo = call.forge.state.repos.get(f"{call.parameters['owner']}/{call.parameters['repo']}".lower())
        if repo is None or (repo.private and not call.token):
            return make_error_reply(404, "Not Found")
        if repo.owner in call.forge.sso:
            sso_url = f"https://github.com/orgs/{repo.owner}/sso?authorization_request=A1"
            return make_error_reply(
                403,
                "Resource protected by organization SAML enforcement.",
                {"X-GitHub-SSO": f"required; url={sso_url}"},
            )
        return make_error_reply(500, "Server Error") if repo.fails else route(call, repo)

    return handle


def serialize_repo(call: RouteCall, repo: Repo, schema: str = "minimal-repository") -> dict[str, Any]:
    kind = "User" if repo.owner.lower() in call.forge.state.users else "Organization"
    owner = call.forge.description.fill_required("simple-user", {"login": repo.owner, "type": kind, "id": OWNER_ID})
    payload = {
        "id": repo.id,
        "name": repo.name,
        "full_name": repo.full_name,
        "private": repo.private,
        "archived": repo.archived,
        "disabled": False,
        "fork": repo.fork,
        "mirror_url": "https://git.example.org/upstream.git" if repo.mirror else None,
        "default_branch": repo.branch,
        "pushed_at": format_rfc3339(repo.pushed_at),
        "owner": owner,
        "size": len(repo.files),
        "has_pull_requests": repo.has_pull_requests,
    }
    return call.forge.description.fill_required(schema, payload)


def list_owner_repos(call: RouteCall) -> Reply:
    """List the repositories of an organization, or the public repositories of a user."""
    owner = call.parameters.get("org") or call.parameters["username"]
    is_user = owner.lower() in call.forge.state.users
    repos = call.forge.state.list_repos(owner)
    if (not repos and not is_user) or ("org" in call.parameters and is_user):
        return make_error_reply(404, "Not Found")
    visible = [repo for repo in repos if not repo.private or (call.token and not is_user)]
    return call.paginate([serialize_repo(call, repo) for repo in _sort_repos(call, visible)])


def list_user_repos(call: RouteCall) -> Reply:
    """List the repositories of the authenticated user."""
    repos = [repo for login in call.forge.state.users for repo in call.forge.state.list_repos(login)]
    return call.paginate([serialize_repo(call, repo, "repository") for repo in _sort_repos(call, repos)])


def _sort_repos(call: RouteCall, repos: list[Repo]) -> list[Repo]:
    return repos if call.query.get("sort") == "pushed" else sorted(repos, key=lambda repo: repo.full_name)


def _get_login(call: RouteCall) -> str:
    return min(call.forge.state.users, default="ada")


def get_user(call: RouteCall) -> Reply:
    """Return the authenticated user."""
    name = _get_login(call)
    return (
        make_json_reply(call.forge.description.fill_required("private-user", {"login": name}))
        if call.token
        else make_error_reply(401, "no")
    )


def get_account(call: RouteCall) -> Reply:
    """Return a user or an organization."""
    name = call.parameters["username"]
    is_user = name.lower() in call.forge.state.users
    if not is_user and not call.forge.state.list_repos(name):
        return make_error_reply(404, "Not Found")
    payload = {"login": name, "type": "User" if is_user else "Organization"}
    return make_json_reply(call.forge.description.fill_required("public-user", payload))


def get_contents(call: RouteCall, repo: Repo) -> Reply:
    """Return a file or a directory listing."""
    path = call.parameters["path"]
    if path in repo.files:
        return Reply(200, {"Content-Type": "application/vnd.github.raw+json"}, (repo.files[path],))
    entries = repo.list_entries(path)
    if not entries:
        return make_error_reply(404, "Not Found")
    return make_json_reply([_serialize_entry(call, repo, f"{path}/{name}", text) for name, text in entries.items()])


def _serialize_entry(call: RouteCall, repo: Repo, path: str, text: bytes | None) -> dict[str, Any]:
    oid = repo.compute_tree_oid(path) if text is None else compute_oid("blob", text)
    links = {"git": "", "html": "", "self": ""}
    payload = {
        "type": "dir" if text is None else "file",
        "size": len(text or b""),
        "name": path.rpartition("/")[2],
        "path": path,
    }
    return {**payload, "sha": oid, "url": "", "git_url": "", "html_url": "", "download_url": "", "_links": links}


def get_blob(call: RouteCall, repo: Repo) -> Reply:
    text = next(
        (text for text in repo.files.values() if compute_oid("blob", text) == call.parameters["file_sha"]), None
    )
    if text is None:
        return make_error_reply(404, "Not Found")
    if "raw" in call.request.headers.get("accept", ""):
        return Reply(200, {"Content-Type": "application/vnd.github.raw+json"}, (text,))
    payload = {
        "content": base64.b64encode(text).decode(),
        "encoding": "base64",
        "sha": compute_oid("blob", text),
        "size": len(text),
    }
    return make_json_reply({**payload, "url": "", "node_id": ""})


def list_workflows(call: RouteCall, repo: Repo) -> Reply:
    """List the workflows and their states, including a dynamic workflow that has no file."""
    paths = [path for path in sorted(repo.files.keys() - repo.unregistered) if path.startswith(f"{WORKFLOWS}/")]
    paths.append("dynamic/dependabot/dependabot-updates")
    entries = [
        call.forge.description.fill_required(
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
    return call.paginate(entries, lambda items: {"total_count": len(entries), "workflows": items})


def set_workflow_state(call: RouteCall, repo: Repo) -> Reply:
    """Disable or enable a workflow by file name."""
    path = f"{WORKFLOWS}/{call.parameters['workflow_id']}"
    if path not in repo.files or path in repo.unregistered:
        return make_error_reply(404, "Not Found")
    (repo.disabled.add if call.path.endswith("/disable") else repo.disabled.discard)(path)
    return Reply(204)


def add_status(call: RouteCall, repo: Repo) -> Reply:
    if "state" not in call.body:
        return make_error_reply(422, "Validation Failed")
    if any(ord(character) > 0xFFFF for character in call.body.get("description", "") + call.body.get("context", "")):
        return make_error_reply(422, "description doesn't accept 4-byte Unicode")
    payload = {"id": len(repo.statuses) + 1, "sha": call.parameters["sha"], "context": "default", **call.body}
    repo.statuses.append(payload)
    return make_json_reply(
        call.forge.description.fill_required("status", {key: payload[key] for key in payload if key != "sha"}), 201
    )


def list_statuses(call: RouteCall, repo: Repo) -> Reply:
    """List the statuses of a commit, newest first."""
    matching = [status for status in reversed(repo.statuses) if status["sha"] == call.parameters["ref"]]
    return call.paginate(
        [
            call.forge.description.fill_required("status", {k: status[k] for k in status if k != "sha"})
            for status in matching
        ]
    )


def add_check(call: RouteCall, repo: Repo) -> Reply:
    """Create a check run. GitHub allows this only for Apps, whose tokens start with `ghs_`."""
    if not call.token.startswith("ghs_"):
        return make_error_reply(403, "You must authenticate via a GitHub App.")
    if problem := _find_output_problem(call.body):
        return make_error_reply(422, problem)
    repo.checks.append({"id": len(repo.checks) + 1, "status": "queued", "annotations": [], **call.body})
    return make_json_reply(_serialize_check(call, repo.checks[-1]), 201)


def update_check(call: RouteCall, repo: Repo) -> Reply:
    number = int(call.parameters["check_run_id"])
    if not call.token.startswith("ghs_") or number > len(repo.checks):
        return make_error_reply(404, "Not Found")
    if problem := _find_output_problem(call.body):
        return make_error_reply(422, problem)
    if "app" in repo.checks[number - 1]:  # the test's own App leaves that key out
        return make_error_reply(403, "Invalid app_id - check run can only be modified by the App that created it.")
    is_completed = repo.checks[number - 1]["status"] == "completed"
    repo.checks[number - 1] |= call.body | ({"status": "completed"} if is_completed else {})  # it cannot be reopened
    return make_json_reply(_serialize_check(call, repo.checks[number - 1]))


def _find_output_problem(check: dict[str, Any]) -> str:
    output = check.get("output", {})
    if any(len(annotation.get("title", "")) > 255 for annotation in output.get("annotations", ())):
        return "Only 255 characters are allowed"
    return "Only 65535 bytes are allowed" if len(output.get("summary", "").encode()) > 65535 else ""


def list_checks(call: RouteCall, repo: Repo) -> Reply:
    check_runs = [_serialize_check(call, check) for check in repo.checks if check["head_sha"] == call.parameters["ref"]]
    return call.paginate(check_runs, lambda items: {"total_count": len(check_runs), "check_runs": items})


def _serialize_check(call: RouteCall, check: dict[str, Any]) -> dict[str, Any]:
    payload = {
        key: check[key] for key in ("id", "name", "head_sha", "status", "conclusion", "external_id") if key in check
    }
    fill = call.forge.description.fill_required
    app = {"app": fill("nullable-integration", check["app"])} if "app" in check else {}
    filled = fill("check-run", payload | app)
    return filled | {"output": filled["output"] | {"title": check.get("output", {}).get("title")}}


def add_comment(call: RouteCall, repo: Repo) -> Reply:
    number = len(repo.comments) + 1
    url = f"https://github.test/{repo.full_name}/commit/{call.parameters['commit_sha']}#commitcomment-{number}"
    user = call.forge.description.fill_required("simple-user", {"login": _get_login(call)})
    comment = {"id": number, "commit_id": call.parameters["commit_sha"], "html_url": url, "user": user}
    repo.comments.append({**comment, **call.body})
    return make_json_reply(call.forge.description.fill_required("commit-comment", repo.comments[-1]), 201)


def update_comment(call: RouteCall, repo: Repo) -> Reply:
    number = int(call.parameters["comment_id"])
    if number > len(repo.comments):
        return make_error_reply(404, "Not Found")
    repo.comments[number - 1] |= call.body
    return make_json_reply(call.forge.description.fill_required("commit-comment", repo.comments[number - 1]))


def list_comments(call: RouteCall, repo: Repo) -> Reply:
    """List the comments on a commit, oldest first."""
    matching = [comment for comment in repo.comments if comment["commit_id"] == call.parameters["commit_sha"]]
    return call.paginate([call.forge.description.fill_required("commit-comment", comment) for comment in matching])


def get_installation(call: RouteCall, repo: Repo) -> Reply:
    """Return the installation of the App that the JWT identifies."""
    if not repo.has_app:
        return make_error_reply(404, "Not Found")
    installation = {"id": 77, "permissions": dict(call.forge.app_permissions)}
    return make_json_reply(call.forge.description.fill_required("installation", installation))


def create_installation_token(call: RouteCall) -> Reply:
    """Apps, "Create an installation access token": it lasts an hour, and can only have less than the App."""
    forge, limits = call.forge, call.body or {}
    token, permissions = f"ghs_{len(forge.tokens)}", limits.get("permissions") or dict(forge.app_permissions)
    if any(forge.app_permissions.get(scope) not in (level, "write") for scope, level in permissions.items()):
        return make_error_reply(422, "The permissions requested are not granted to this installation.")
    expires_at = format_rfc3339(int(forge.clock()) + 3600)
    forge.tokens.add(token)
    forge.permissions[token], forge.expiries[token] = permissions, datetime.fromisoformat(expires_at)
    forge.repositories |= {token: limits["repositories"]} if "repositories" in limits else {}
    payload = {"token": token, "expires_at": expires_at, "permissions": permissions}
    return make_json_reply(call.forge.description.fill_required("installation-token", payload), 201)


def get_rate_limit(call: RouteCall) -> Reply:
    resources = {}
    for bucket in ("core", "graphql"):
        quota = call.forge.get_quota(call.token, bucket)
        resources[bucket] = {"limit": quota.limit, "remaining": quota.remaining, "reset": quota.reset, "used": 0}
    resources["search"] = {"limit": 30, "remaining": 30, "reset": 0, "used": 0}
    return make_json_reply({"resources": resources, "rate": resources["core"]})


def list_pulls(call: RouteCall, repo: Repo) -> Reply:
    if not repo.has_pull_requests:  # as on Gitea
        return make_error_reply(404, "Not Found")
    matching = [pull for pull in reversed(repo.pulls) if call.query.get("state", "open") in (pull["state"], "all")]
    if call.query.get("sort") == "updated":
        matching.sort(key=lambda pull: pull.get("updated_at", ""), reverse=True)
    return call.paginate([_serialize_pull(call, repo, pull, "pull-request-simple") for pull in matching])


def get_pull(call: RouteCall, repo: Repo) -> Reply:
    pull = next((pull for pull in repo.pulls if str(pull["number"]) == call.parameters["pull_number"]), None)
    if pull is None:
        return make_error_reply(404, "Not Found")
    if pull["state"] == "open":
        call.forge.state.refresh_merge_ref(repo, pull)
    return make_json_reply(_serialize_pull(call, repo, pull, "pull-request"))


def _serialize_pull(call: RouteCall, repo: Repo, pull: dict[str, Any], schema: str) -> dict[str, Any]:
    """Serialize a pull request. Its head may name a fork under `repo`."""
    fill = call.forge.description.fill_required
    user, repos = fill("simple-user", {"login": "ada"}), call.forge.state.repos
    sides = {
        side: {
            **pull[side],
            "label": pull[side]["ref"],
            "user": user,
            "repo": serialize_repo(call, repos.get(pull[side].get("repo", ""), repo), "repository"),
        }
        for side in ("head", "base")
    }
    merger = pull.get("merged_by") if schema == "pull-request" else None  # a list omits it
    fields = {name: value for name, value in pull.items() if name != "merged_by"}
    fields |= {"merged_by": fill("simple-user", {"login": merger})} if merger else {}
    return fill(schema, {**fields, **sides, "user": user})


def list_releases(call: RouteCall, repo: Repo) -> Reply:
    return call.paginate([call.forge.description.fill_required("release", item) for item in reversed(repo.releases)])


def list_activity(call: RouteCall, repo: Repo) -> Reply:
    """List the last push to a branch, and the earlier ones to the default branch."""
    fill, ref = call.forge.description.fill_required, call.query["ref"]
    commit = call.forge.state.resolve_branch(repo, ref)
    is_default = ref == f"refs/heads/{repo.branch}" and commit == repo.commit
    pushers = repo.pushers if is_default else {commit: repo.pushers.get(commit or "", "ada")}
    pushes = [
        {"ref": ref, "after": after, "actor": fill("simple-user", {"login": by})} for after, by in pushers.items()
    ]
    return call.paginate([fill("activity", push) for push in reversed(pushes) if push["after"]])


REPO = "/repos/{owner}/{repo}"
ROUTES: dict[str, Route] = {
    "POST /graphql": handle_graphql,
    "GET /rate_limit": get_rate_limit,
    "GET /user": get_user,
    "GET /users/{username}": get_account,
    "GET /user/repos": list_user_repos,
    "GET /orgs/{org}/repos": list_owner_repos,
    "GET /users/{username}/repos": list_owner_repos,
    f"GET {REPO}": with_repo(lambda call, repo: make_json_reply(serialize_repo(call, repo, "full-repository"))),
    f"GET {REPO}/contents/{{path}}": with_repo(get_contents),
    f"GET {REPO}/git/blobs/{{file_sha}}": with_repo(get_blob),
    f"GET {REPO}/actions/workflows": with_repo(list_workflows),
    f"PUT {REPO}/actions/workflows/{{workflow_id}}/disable": with_repo(set_workflow_state),
    f"PUT {REPO}/actions/workflows/{{workflow_id}}/enable": with_repo(set_workflow_state),
    f"POST {REPO}/statuses/{{sha}}": with_repo(add_status),
    f"GET {REPO}/commits/{{ref}}/statuses": with_repo(list_statuses),
    f"POST {REPO}/check-runs": with_repo(add_check),
    f"PATCH {REPO}/check-runs/{{check_run_id}}": with_repo(update_check),
    f"GET {REPO}/commits/{{ref}}/check-runs": with_repo(list_checks),
    f"GET {REPO}/commits/{{commit_sha}}/comments": with_repo(list_comments),
    f"POST {REPO}/commits/{{commit_sha}}/comments": with_repo(add_comment),
    f"PATCH {REPO}/comments/{{comment_id}}": with_repo(update_comment),
    f"GET {REPO}/pulls": with_repo(list_pulls),
    f"GET {REPO}/pulls/{{pull_number}}": with_repo(get_pull),
    f"GET {REPO}/releases": with_repo(list_releases),
    f"GET {REPO}/activity": with_repo(list_activity),
    f"GET {REPO}/installation": with_repo(get_installation),
    "POST /app/installations/{installation_id}/access_tokens": create_installation_token,
}
