"""GitHub's REST routes for branch rules, environments, variables and its own Actions runs.

Each handler follows the page of docs.github.com/rest that its docstring names.
"""

from typing import Any

from support.fake_forge.forge import Reply, Route, RouteCall, make_error_reply, make_json_reply
from support.fake_forge.rest import REPO, serialize_repo, with_repo
from support.fake_forge.state import Repo

ACTIONS_APP_ID = 15
"""Each server gives its own ID to the App of GitHub Actions."""
RULESET_ID = 7


def describe_branch(call: RouteCall, repo: Repo, schema: str) -> dict[str, Any]:
    """Branches: `protected` is also true for a ruleset, but `protection` describes only a protection rule."""
    checks = {"contexts": [check["context"] for check in repo.protection or ()], "checks": repo.protection or []}
    commit = {"sha": call.forge.state.resolve_branch(repo, f"refs/heads/{repo.branch}"), "url": ""}
    branch = {
        "name": repo.branch,
        "commit": call.forge.description.fill_required("commit", commit),
        "protected": repo.protection is not None or bool(repo.rules),
        "protection": {"enabled": repo.protection is not None, "required_status_checks": checks},
    }
    return call.forge.description.fill_required(schema, branch)


def list_branches(call: RouteCall, repo: Repo) -> Reply:
    branch = describe_branch(call, repo, "short-branch")
    others = [branch | {"name": name, "protection": {"enabled": False}} for name in repo.ruled_branches]
    return call.paginate([*others, branch] if branch["protected"] or call.query.get("protected") != "true" else [])


def get_branch(call: RouteCall, repo: Repo) -> Reply:
    if call.parameters["branch"] != repo.branch:
        return make_error_reply(404, "Branch not found")
    return make_json_reply(describe_branch(call, repo, "branch-with-protection"))


def edit_required_checks(call: RouteCall, repo: Repo) -> Reply:
    """Protected branches: an `app_id` of -1 allows any App, and without one the last provider is chosen."""
    if call.request.method == "PATCH":
        apps = {check["context"]: check.get("app_id", ACTIONS_APP_ID) for check in call.body["checks"]}
        repo.protection = [{"context": name, "app_id": None if app == -1 else app} for name, app in apps.items()]
    policy = {"strict": False, "checks": repo.protection}
    return make_json_reply(call.forge.description.fill_required("status-check-policy", policy))


def edit_ruleset(call: RouteCall, repo: Repo) -> Reply:
    """Rules: `rules` replaces the whole list."""
    if call.request.method == "DELETE":
        repo.rules = []
        return Reply(204)
    if call.request.method != "GET":
        repo.rules = call.body["rules"]
    ruleset = {"id": RULESET_ID, "target": "branch", "enforcement": "active", "rules": repo.rules}
    status = 201 if call.request.method == "POST" else 200
    return make_json_reply(call.forge.description.fill_required("repository-ruleset", ruleset), status)


def list_branch_rules(call: RouteCall, repo: Repo) -> Reply:
    rules = repo.rules if call.parameters["branch"] in (repo.branch, *repo.ruled_branches) else []
    return call.paginate([{**rule, "ruleset_id": RULESET_ID} for rule in rules])


def list_runs(call: RouteCall, repo: Repo) -> Reply:
    """Workflow runs: newest first."""
    runs = [run for run in reversed(repo.runs) if run["head_sha"] == call.query.get("head_sha", run["head_sha"])]
    runs = [run for run in runs if run["path"].endswith(f"/{call.parameters.get('workflow_id', '')}".rstrip("/"))]
    fields = {"repository": serialize_repo(call, repo), "head_repository": serialize_repo(call, repo)}
    runs = [call.forge.description.fill_required("workflow-run", run | fields) for run in runs]
    return call.paginate(runs, lambda items: {"total_count": len(runs), "workflow_runs": items})


def list_variables(call: RouteCall, repo: Repo) -> Reply:
    values = repo.variables.get(call.parameters.get("environment_name", ""), {})
    fill = call.forge.description.fill_required
    variables = [fill("actions-variable", {"name": name, "value": value}) for name, value in values.items()]
    return call.paginate(variables, lambda items: {"total_count": len(variables), "variables": items})


def list_environments(call: RouteCall, repo: Repo) -> Reply:
    fill, rule_fields = call.forge.description.fill_required, {"id": 1, "node_id": ""}
    environments = [
        fill("environment", item | {"protection_rules": [rule | rule_fields for rule in item["protection_rules"]]})
        for item in repo.environments
    ]
    return call.paginate(environments, lambda items: {"total_count": len(items), "environments": items})


def list_branch_policies(call: RouteCall, repo: Repo) -> Reply:
    [environment] = [item for item in repo.environments if item["name"] == call.parameters["environment_name"]]
    return call.paginate(environment["policies"], lambda items: {"total_count": len(items), "branch_policies": items})


def get_access_level(call: RouteCall, repo: Repo) -> Reply:
    """Actions permissions: the setting exists only for private and internal repositories."""
    if not repo.private:
        return make_error_reply(422, "Access policy only applies to internal and private repositories")
    return make_json_reply({"access_level": repo.access_level})


def get_permissions(call: RouteCall, repo: Repo) -> Reply:
    """Actions permissions: turning Actions off leaves the state of each workflow as it is."""
    return make_json_reply({"enabled": repo.has_actions})


def list_organization_secrets(call):
    times = dict.fromkeys(("created_at", "updated_at"), "2026-01-01T00:00:00Z")
    visibilities = call.forge.state.organization_secrets
    secrets = [{"name": name, "visibility": visibility, **times} for name, visibility in visibilities.items()]
    return make_json_reply({"total_count": len(secrets), "secrets": secrets})


def list_repository_secrets(call):
    times = dict.fromkeys(("created_at", "updated_at"), "2026-01-01T00:00:00Z")
    names = call.forge.state.repository_secrets.get("{owner}/{repo}".format(**call.parameters), [])
    return make_json_reply({"total_count": len(names), "secrets": [{"name": name, **times} for name in names]})


def get_app(call: RouteCall) -> Reply:
    """Apps: anyone can look up a public App."""
    if call.parameters["app_slug"] != "github-actions":
        return make_error_reply(404, "Not Found")
    return make_json_reply(call.forge.description.fill_required("nullable-integration", {"id": ACTIONS_APP_ID}))


def get_default_permissions(call: RouteCall, repo: Repo) -> Reply:
    return make_json_reply(
        {"default_workflow_permissions": repo.default_permissions, "can_approve_pull_request_reviews": False}
    )


_CHECKS = f"{REPO}/branches/{{branch}}/protection/required_status_checks"
_ENVIRONMENT = f"{REPO}/environments/{{environment_name}}"
ROUTES: dict[str, Route] = {
    template: with_repo(handler)
    for template, handler in {
        f"GET {REPO}/branches": list_branches,
        f"GET {REPO}/branches/{{branch}}": get_branch,
        f"GET {_CHECKS}": edit_required_checks,
        f"PATCH {_CHECKS}": edit_required_checks,
        f"GET {REPO}/rulesets/{{ruleset_id}}": edit_ruleset,
        f"PUT {REPO}/rulesets/{{ruleset_id}}": edit_ruleset,
        f"DELETE {REPO}/rulesets/{{ruleset_id}}": edit_ruleset,
        f"POST {REPO}/rulesets": edit_ruleset,
        f"GET {REPO}/rules/branches/{{branch}}": list_branch_rules,
        f"GET {REPO}/actions/permissions/access": get_access_level,
        f"GET {REPO}/actions/permissions/workflow": get_default_permissions,
        f"GET {REPO}/actions/permissions": get_permissions,
        f"GET {REPO}/actions/runs": list_runs,
        f"GET {REPO}/actions/workflows/{{workflow_id}}/runs": list_runs,
        f"GET {REPO}/actions/variables": list_variables,
        f"GET {REPO}/environments": list_environments,
        f"GET {_ENVIRONMENT}/variables": list_variables,
        f"GET {_ENVIRONMENT}/deployment-branch-policies": list_branch_policies,
    }.items()
} | {
    "GET /apps/{app_slug}": get_app,
    "GET /orgs/{org}/actions/secrets": list_organization_secrets,
    "GET /repos/{owner}/{repo}/actions/secrets": list_repository_secrets,
}
