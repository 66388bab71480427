"""Installs what GitHub publishes about its API as npm packages, under the MIT license, for the fake and the tests."""

import base64
import hashlib
import json
import re
import sys
import tarfile
from io import BytesIO
from typing import Any
from urllib.request import urlopen

from coterie.actions.runner.job_helpers.setup.npm_registry import find_registry
from support.fake_forge.descriptions import GITHUB_DIR
from support.fake_forge.install_gitea import DOWNLOAD_S_MAX, parse_routes, strip_documentation

ROUTES = """
GET /rate_limit, GET /user, GET /users/{username}, GET /user/repos, GET /users/{username}/repos, GET /orgs/{org}/repos
GET /repos/{owner}/{repo}, GET /repos/{owner}/{repo}/contents/{path}, GET /repos/{owner}/{repo}/git/blobs/{file_sha}
GET /repos/{owner}/{repo}/actions/workflows, PUT /repos/{owner}/{repo}/actions/workflows/{workflow_id}/disable
PUT /repos/{owner}/{repo}/actions/workflows/{workflow_id}/enable
GET /repos/{owner}/{repo}/actions/runs, GET /repos/{owner}/{repo}/actions/runs/{run_id}/jobs
POST /repos/{owner}/{repo}/statuses/{sha}, GET /repos/{owner}/{repo}/commits/{ref}/statuses
POST /repos/{owner}/{repo}/check-runs, PATCH /repos/{owner}/{repo}/check-runs/{check_run_id}
GET /repos/{owner}/{repo}/commits/{ref}/check-runs, GET /repos/{owner}/{repo}/commits/{commit_sha}/comments
POST /repos/{owner}/{repo}/commits/{commit_sha}/comments, PATCH /repos/{owner}/{repo}/comments/{comment_id}
POST /app/installations/{installation_id}/access_tokens, GET /repos/{owner}/{repo}/installation
POST /orgs/{org}/actions/runners/registration-token, POST /repos/{owner}/{repo}/actions/runners/registration-token
POST /orgs/{org}/actions/runners/generate-jitconfig, POST /repos/{owner}/{repo}/actions/runners/generate-jitconfig
GET /orgs/{org}/actions/runners, GET /repos/{owner}/{repo}/actions/runners, GET /orgs/{org}/actions/runner-groups
DELETE /orgs/{org}/actions/runners/{runner_id}, DELETE /repos/{owner}/{repo}/actions/runners/{runner_id}
GET /repos/{owner}/{repo}/pulls, GET /repos/{owner}/{repo}/pulls/{pull_number}, GET /repos/{owner}/{repo}/releases
GET /repos/{owner}/{repo}/activity, GET /repos/{owner}/{repo}/commits/{ref}
GET /repos/{owner}/{repo}/actions/permissions/access, GET /repos/{owner}/{repo}/actions/variables
GET /repos/{owner}/{repo}/actions/permissions/workflow, GET /repos/{owner}/{repo}/actions/permissions
GET /repos/{owner}/{repo}/actions/workflows/{workflow_id}/runs, GET /apps/{app_slug}
GET /repos/{owner}/{repo}/branches, GET /repos/{owner}/{repo}/branches/{branch}
GET /repos/{owner}/{repo}/branches/{branch}/protection/required_status_checks
PATCH /repos/{owner}/{repo}/branches/{branch}/protection/required_status_checks
GET /repos/{owner}/{repo}/rulesets/{ruleset_id}, PUT /repos/{owner}/{repo}/rulesets/{ruleset_id}
POST /repos/{owner}/{repo}/rulesets, DELETE /repos/{owner}/{repo}/rulesets/{ruleset_id}
GET /repos/{owner}/{repo}/rules/branches/{branch}, GET /repos/{owner}/{repo}/environments
GET /repos/{owner}/{repo}/environments/{environment_name}/variables
GET /repos/{owner}/{repo}/environments/{environment_name}/deployment-branch-policies
GET /repos/{owner}/{repo}/issues/comments, POST /repos/{owner}/{repo}/issues/{issue_number}/comments
POST /repos/{owner}/{repo}/issues/comments/{comment_id}/reactions
GET /repos/{owner}/{repo}/collaborators/{username}/permission
GET /orgs/{org}/actions/secrets, GET /repos/{owner}/{repo}/actions/secrets
GET /orgs/{org}/teams/{team_slug}, GET /orgs/{org}/teams/{team_slug}/memberships/{username}
"""
CHECKSUMS = {
    "openapi": "KIpEIm6oND1tyTT3m/xyJZVJuduifs9BKLevaIjm+MBheg4ossTzLrx2leNgJoXccoIx5SjGGH/Esu/yecjirg==",
    "graphql-schema": "PBlyNm5nXoz69XMBygjaotDtUQiv+ekLfDB4ixrpc+8KZ3zLyi8rlTmkx0EQhsTyYJZVKMBAu4+wxPssnvRRHQ==",
    "webhooks-examples": "De6U3XB6O3DtCa7bKgCMzTHdeopqqZ6SNivMYJnK65ierKL1AnNIA0tkRYCRS7lwGT792d+Ps1WbfHlso6MynQ==",
}
"""The SHA-512 of each archive, as `npm view PACKAGE dist.integrity` prints it."""


def download(name: str, version: str, member: str) -> bytes:
    """Return one file of the npm package `@octokit/NAME`. This needs no npm, and nothing in the package runs."""
    registry, _ = find_registry()
    url = f"{registry}/@octokit/{name}/-/{name}-{version}.tgz"
    try:
        with urlopen(url, timeout=DOWNLOAD_S_MAX) as response:
            content = response.read()
    except OSError as error:
        sys.exit(f"error: cannot download {url}: {error}\nhint: to use a mirror, set NPM_CONFIG_REGISTRY")
    if hashlib.sha512(content).digest() != base64.b64decode(CHECKSUMS[name]):
        sys.exit(f"error: {url} does not match its checksum\nhint: check your proxy and NPM_CONFIG_REGISTRY")
    with tarfile.open(fileobj=BytesIO(content), mode="r:gz") as archive:
        return archive.extractfile(next(item for item in archive if item.name == f"package/{member}")).read()


def trim_description(description: dict[str, Any]) -> dict[str, Any]:
    components, schemas = description["components"], {}

    def resolve(part: dict[str, Any]) -> dict[str, Any]:
        kind, name = part["$ref"].split("/")[2:] if "$ref" in part else ("", "")
        return components[kind][name] if name else part

    def extract_schema(part: dict[str, Any]) -> Any:
        content = part.get("content", {})
        schema = strip_documentation(
            (content.get("application/json") or next(iter(content.values()), {})).get("schema")
        )
        pending = re.findall(r'"#/schemas/([^"]+)"', json.dumps(schema))
        while pending:
            name = pending.pop()
            if name not in schemas:
                schemas[name] = strip_documentation(components["schemas"][name])
                pending += re.findall(r'"#/schemas/([^"]+)"', json.dumps(schemas[name]))
        return schema

    routes = {}
    for route in parse_routes(ROUTES):
        method, path = route.split()
        operation = description["paths"][path][method.lower()]
        query = [resolve(item) for item in operation.get("parameters", [])]
        routes[route] = {
            "query": {item["name"]: strip_documentation(item["schema"]) for item in query if item["in"] == "query"},
            "body": extract_schema(operation.get("requestBody", {})),
            "answers": {
                code: extract_schema(resolve(item)) for code, item in operation["responses"].items() if code < "300"
            },
        }
    return {"routes": routes, "schemas": schemas}


if __name__ == "__main__":
    rest = trim_description(json.loads(download("openapi", "24.0.0", "generated/api.github.com.json")))
    files = {
        "github.json": json.dumps(rest).encode(),
        "schema.graphql": download("graphql-schema", "16.0.0", "schema.graphql"),
        "webhooks.json": download("webhooks-examples", "7.6.1", "api.github.com/index.json"),
    }
    GITHUB_DIR.mkdir(parents=True, exist_ok=True)
    for name, content in files.items():
        (GITHUB_DIR / name).write_bytes(content)
