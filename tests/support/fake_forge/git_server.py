"""Serves the fake's repositories through `git http-backend`, with GitHub's rules for tokens and pushes."""

import base64
import os
import subprocess
from urllib.parse import urlsplit

import yaml

from support.fake_forge.forge import FakeForge
from support.fake_forge.state import Repo
from support.fake_web_server import HttpRequest, Reply

_UPDATE_HOOK = """#!/bin/sh
[ "$1" = "$RULED_REF" ] || exit 0
for rule in $RULES; do
    case $rule in
    deletion) expr "$3" : '0*$' >/dev/null ;;
    non_fast_forward) ! expr "$3" : '0*$' >/dev/null && ! git merge-base --is-ancestor "$2" "$3" ;;
    update | pull_request | required_status_checks) true ;;
    *) false ;;
    esac && echo "GH013: Repository rule violations found for $1: $rule" && exit 1
done
exit 0
"""
"""Source: docs.github.com, "Available rules for rulesets"."""


def handle_git_request(forge: FakeForge, request: HttpRequest) -> Reply:
    """Source: docs.github.com, "Managing your personal access tokens": a token is the password, and needs Contents."""
    url, token = urlsplit(request.target), _parse_token(request.headers.get("authorization", ""))
    repo = forge.state.repos.get(url.path.partition(".git/")[0].strip("/").lower())
    is_push = "git-receive-pack" in request.target
    if repo is None or (not forge.is_valid(token) if token else repo.private or is_push):
        return Reply(401, {"WWW-Authenticate": 'Basic realm="GitHub"'})
    is_allowed = forge.covers(token, repo.full_name) and forge.allows(token, "contents", "write" if is_push else "read")
    if (is_push or repo.private) and not is_allowed:
        return Reply(403, {"Content-Type": "text/plain"}, (b"Write access to repository not granted.",))
    hook = forge.state.git_root / f"{repo.full_name}.git" / "hooks" / "update"
    if is_push and not hook.exists():
        hook.parent.mkdir(exist_ok=True)
        hook.write_text(_UPDATE_HOOK)
        hook.chmod(0o755)
    variables = {
        "GIT_PROJECT_ROOT": str(forge.state.git_root),
        "GIT_HTTP_EXPORT_ALL": "1",
        "PATH_INFO": url.path,
        "QUERY_STRING": url.query,
        "REQUEST_METHOD": request.method,
        "REMOTE_USER": "ada" if token else "",
        "CONTENT_TYPE": request.headers.get("content-type", ""),
        "CONTENT_LENGTH": str(len(request.body)),
        "HTTP_CONTENT_ENCODING": request.headers.get("content-encoding", ""),
        "GIT_PROTOCOL": request.headers.get("git-protocol", ""),
        "RULED_REF": f"refs/heads/{repo.branch}",
        "RULES": " ".join(rule["type"] for rule in repo.rules),
    }
    output = subprocess.run(
        ["git", "http-backend"], input=request.body, env={**os.environ, **variables}, capture_output=True, check=True
    ).stdout
    if is_push and request.method == "POST":
        with forge.changed:
            _record_push(forge, repo)
    head, _, body = output.partition(b"\r\n\r\n")
    headers = dict(line.split(": ", 1) for line in head.decode().splitlines())
    return Reply(int(headers.pop("Status", "200").split()[0]), headers, (body,))


def _parse_token(authorization: str) -> str:
    scheme, _, value = authorization.partition(" ")
    if scheme.lower() != "basic":
        return value
    user, _, password = base64.b64decode(value).decode().partition(":")
    return user if password == "x-oauth-basic" else password


def _record_push(forge: FakeForge, repo: Repo) -> None:
    """Source: docs.github.com, "Triggering a workflow": a push with a personal or an App's token starts workflows."""
    repo.pushed_at += 1
    commit = forge.state.resolve_branch(repo, f"refs/heads/{repo.branch}")
    if commit and commit != repo.commit:
        repo.commit, repo.pushers[commit] = commit, "ada"
        workflows = repo.list_entries(".github/workflows")
        repo.start_actions("push", commit, *(name for name, text in workflows.items() if _has_push(text)))


def _has_push(text: bytes | None) -> bool:
    triggers = yaml.safe_load(text or b"{}").get(True, ())  # YAML 1.1 reads the key `on` as true
    return triggers == "push" if isinstance(triggers, str) else "push" in triggers
