"""GitHub's REST routes for permissions, teams, and comments on issues and pull requests."""

from typing import Any

from support.fake_forge.forge import FakeForge, Reply, Route, RouteCall, make_error_reply, make_json_reply
from support.fake_forge.rest import REPO, get_account, with_repo
from support.fake_forge.state import Repo, format_rfc3339


def add_comment(forge: FakeForge, repo: Repo, number: int, login: str, body: str, age_s: int = 0) -> dict[str, Any]:
    """Write a comment, which also updates its pull request."""
    at, id_ = format_rfc3339(int(forge.clock()) - age_s), len(repo.issue_comments) + 1
    user = {"login": login, "id": forge.state.accounts.get(login, 999), "type": "Bot" if "[" in login else "User"}
    comment = {"id": id_, "body": body, "user": user, "created_at": at, "updated_at": at, "reactions": []}
    repo.issue_comments.append({**comment, "issue_url": f"{forge.url}/repos/{repo.full_name}/issues/{number}"})
    for pull in repo.pulls:
        if pull["number"] == number:
            pull["updated_at"] = format_rfc3339(id_)  # tests write many within one second
    return repo.issue_comments[-1]


def _serialize(call: RouteCall, comment: dict[str, Any]) -> dict[str, Any]:
    fill, fields = call.forge.description.fill_required, {key: comment[key] for key in comment if key != "reactions"}
    return fill("issue-comment", fields | {"user": fill("simple-user", comment["user"])})


def list_comments(call: RouteCall, repo: Repo) -> Reply:
    since = call.query.get("since", "")
    return call.paginate([_serialize(call, item) for item in repo.issue_comments if item["updated_at"] >= since])


def post_comment(call: RouteCall, repo: Repo) -> Reply:
    comment = add_comment(call.forge, repo, int(call.parameters["issue_number"]), "ada", call.body["body"])
    return make_json_reply(_serialize(call, comment), 201)


def post_reaction(call: RouteCall, repo: Repo) -> Reply:
    repo.issue_comments[int(call.parameters["comment_id"]) - 1]["reactions"].append(call.body["content"])
    return make_json_reply(call.forge.description.fill_required("reaction", call.body), 201)


def get_permission(call: RouteCall, repo: Repo) -> Reply:
    """Collaborators: the route also answers for a user who is not one."""
    login, fill = call.parameters["username"], call.forge.description.fill_required
    if login not in call.forge.state.accounts:
        return make_error_reply(404, "Not Found")
    permission = repo.collaborators.get(login, "none" if repo.private else "read")
    user = fill("nullable-collaborator", {"login": login, "id": call.forge.state.accounts[login]})
    return make_json_reply({"permission": permission, "role_name": permission, "user": user})


def get_user(call: RouteCall) -> Reply:
    login, accounts = call.parameters["username"], call.forge.state.accounts
    if login not in accounts:
        return get_account(call)
    return make_json_reply(call.forge.description.fill_required("public-user", {"login": login, "id": accounts[login]}))


def get_team(call: RouteCall) -> Reply:
    members = call.forge.state.teams.get(f"{call.parameters['org']}/{call.parameters['team_slug']}")
    if members is not None and "username" not in call.parameters:
        return make_json_reply(call.forge.description.fill_required("team-full", {}))
    if state := (members or {}).get(call.parameters.get("username", "")):
        return make_json_reply(call.forge.description.fill_required("team-membership", {"state": state}))
    return make_error_reply(404, "Not Found")


ROUTES: dict[str, Route] = {
    f"GET {REPO}/issues/comments": with_repo(list_comments),
    f"POST {REPO}/issues/{{issue_number}}/comments": with_repo(post_comment),
    f"POST {REPO}/issues/comments/{{comment_id}}/reactions": with_repo(post_reaction),
    f"GET {REPO}/collaborators/{{username}}/permission": with_repo(get_permission),
    "GET /users/{username}": get_user,
    "GET /orgs/{org}/teams/{team_slug}": get_team,
    "GET /orgs/{org}/teams/{team_slug}/memberships/{username}": get_team,
}
