"""Adds the routes that release tools call to a fake GitHub with the one repository `acme/app`."""

import base64
import os
import subprocess
from dataclasses import dataclass, field, replace
from typing import Any

import graphql

from support.fake_forge.descriptions import load_graphql_schema
from support.fake_forge.forge import FakeForge, Reply, RouteCall, make_error_reply, make_json_reply
from support.fake_forge.rest import REPO, serialize_repo
from support.fake_forge.state import Repo
from support.git_repository import ENVIRON

_LABEL = {"id": 1, "default": False, "archived_at": None, "archived_by": None}
_LABEL |= dict.fromkeys(("node_id", "url", "description", "color"), "")
_EMPTY = {"Int": 0, "Boolean": False}


@dataclass
class ReleaseForge:
    """Files, commits and refs are those of the fake's real Git repository."""

    forge: FakeForge
    labels: set[str] = field(default_factory=set)
    comments: list[str] = field(default_factory=list)
    assets: dict[str, bytes] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.forge.routes |= {
            "POST /graphql": self._query,
            f"GET {REPO}": self._get_repository,
            f"GET {REPO}/tags": lambda _: make_json_reply([]),
            f"GET {REPO}/branches/{{branch}}": self._get_branch,
            f"GET {REPO}/commits/{{ref}}": self._list_files,
            f"GET {REPO}/git/trees/{{ref}}": self._get_tree,
            f"GET {REPO}/git/blobs/{{file_sha}}": self._get_blob,
            f"GET {REPO}/git/commits/{{sha}}": self._get_commit,
            f"GET {REPO}/git/ref/{{ref}}": lambda call: self._describe_ref(f"refs/{call.parameters['ref']}"),
            f"POST {REPO}/git/trees": self._create_tree,
            f"POST {REPO}/git/commits": self._create_commit,
            f"POST {REPO}/git/refs": self._set_ref,
            f"PATCH {REPO}/git/refs/{{ref}}": self._set_ref,
            f"POST {REPO}/pulls": self._open_pull_request,
            f"GET {REPO}/pulls/1/commits": lambda _: make_json_reply([{"sha": self.git("rev-parse", "main")}]),
            f"GET {REPO}/issues/1": lambda _: make_json_reply({"number": 1, "pull_request": {"merged_at": None}}),
            f"POST {REPO}/issues/1/comments": self._comment,
            f"POST {REPO}/issues/1/labels": self._label,
            f"DELETE {REPO}/issues/1/labels/{{name}}": self._label,
            f"POST {REPO}/releases": self._write_release,
            f"GET {REPO}/releases/1": lambda _: make_json_reply(self.repo.releases[0]),
            f"PATCH {REPO}/releases/1": self._write_release,
            f"POST /api/uploads{REPO}/releases/1/assets": self._upload,
        }

    @property
    def repo(self) -> Repo:
        return self.forge.state.repos["acme/app"]

    def git(self, *arguments: str, stdin: str = "") -> str:
        command = ["git", "-C", self.forge.state.git_root / "acme/app.git", *arguments]
        return subprocess.check_output(command, input=stdin, text=True, env={**os.environ, **ENVIRON}).strip()

    def merge(self) -> None:
        """Merge the pull request, as a person would."""
        [pull] = self.repo.pulls
        self.git("update-ref", "refs/heads/main", pull["head"]["sha"])
        pull |= {"state": "closed", "merged_at": "2026-01-01T00:00:00Z", "merge_commit_sha": pull["head"]["sha"]}

    def _get_repository(self, call: RouteCall) -> Reply:
        rights = dict.fromkeys(("admin", "push", "pull"), True)
        extra = {"permissions": rights, "clone_url": f"{self.forge.url}/acme/app.git"}
        return make_json_reply(serialize_repo(call, self.repo, "full-repository") | extra)

    def _get_branch(self, call: RouteCall) -> Reply:
        fill, name = self.forge.description.fill_required, call.parameters["branch"]
        if not (commit := self.forge.state.resolve_branch(self.repo, f"refs/heads/{name}")):
            return make_error_reply(404, "Branch not found")
        return make_json_reply(
            fill("branch-with-protection", {"name": name, "commit": fill("commit", {"sha": commit})})
        )

    def _list_files(self, call: RouteCall) -> Reply:
        fill = self.forge.description.fill_required
        return make_json_reply(fill("commit", {"files": [fill("diff-entry", {"filename": "a"})]}))

    def _get_tree(self, call: RouteCall) -> Reply:
        lines = self.git("ls-tree", "-r", call.parameters["ref"]).splitlines()
        entries = [dict(zip(("mode", "type", "sha", "path"), line.split(), strict=True)) for line in lines]
        return make_json_reply({"tree": entries, "truncated": False})

    def _get_blob(self, call: RouteCall) -> Reply:
        sha = call.parameters["file_sha"]
        content = base64.b64encode(self.git("cat-file", "blob", sha).encode()).decode()
        return make_json_reply(self.forge.description.fill_required("blob", {"sha": sha, "content": content}))

    def _get_commit(self, call: RouteCall) -> Reply:
        return make_json_reply({"tree": {"sha": self.git("rev-parse", f"{call.parameters['sha']}^{{tree}}")}})

    def _create_tree(self, call: RouteCall) -> Reply:
        self.git("read-tree", call.body["base_tree"])
        for entry in call.body["tree"]:
            blob = self.git("hash-object", "-w", "--stdin", stdin=entry["content"])
            self.git("update-index", "--add", "--cacheinfo", f"{entry['mode']},{blob},{entry['path']}")
        return make_json_reply({"sha": self.git("write-tree")}, 201)

    def _create_commit(self, call: RouteCall) -> Reply:
        parents = (f"-p{parent}" for parent in call.body["parents"])
        commit = self.git("commit-tree", *parents, call.body["tree"], stdin=call.body["message"])
        return make_json_reply({"sha": commit}, 201)

    def _set_ref(self, call: RouteCall) -> Reply:
        ref = call.body.get("ref") or f"refs/{call.parameters['ref']}"
        self.git("update-ref", ref, call.body["sha"])
        return replace(self._describe_ref(ref), status=201 if call.request.method == "POST" else 200)

    def _describe_ref(self, ref: str) -> Reply:
        commit = self.git("for-each-ref", "--format=%(objectname)", ref)
        return (
            make_json_reply({"ref": ref, "object": {"sha": commit}}) if commit else make_error_reply(404, "Not Found")
        )

    def _open_pull_request(self, call: RouteCall) -> Reply:
        sides = {
            side: {"ref": call.body[side], "sha": self.git("rev-parse", call.body[side])} for side in ("head", "base")
        }
        self.repo.pulls.append(
            {"number": 1, "state": "open", "title": call.body["title"], "body": call.body["body"], **sides}
        )
        return make_json_reply(self.repo.pulls[0], 201)

    def _comment(self, call: RouteCall) -> Reply:
        self.comments.append(call.body["body"])
        return make_json_reply(self.forge.description.fill_required("issue-comment", call.body), 201)

    def _label(self, call: RouteCall) -> Reply:
        if call.request.method == "DELETE":
            self.labels.remove(call.parameters["name"])
        else:
            self.labels.update(call.body["labels"] if isinstance(call.body, dict) else call.body)
        labels = [_LABEL | {"name": name} for name in self.labels]
        self.repo.pulls[0]["labels"] = labels
        return make_json_reply(labels)

    def _write_release(self, call: RouteCall) -> Reply:
        if call.request.method == "POST":
            url = f"{self.forge.url}/api/uploads/repos/acme/app/releases/1/assets{{?name,label}}"
            self.repo.releases.append({"id": 1, "upload_url": url, "html_url": f"{self.forge.url}/acme/app/releases"})
        release = self.repo.releases[0]
        release |= {key: call.body[key] for key in ("tag_name", "target_commitish", "draft") if key in call.body}
        if not release.get("draft") and not self.git("tag", "--list", release["tag_name"]):
            self.git("tag", release["tag_name"], release["target_commitish"])
        return make_json_reply(release, 201 if call.request.method == "POST" else 200)

    def _upload(self, call: RouteCall) -> Reply:
        self.assets[call.query["name"]] = call.request.body
        return make_json_reply({"browser_download_url": ""}, 201)

    def _query(self, call: RouteCall) -> Reply:
        """Execute a query against the published schema. A field without a value gets the emptiest one of its type."""
        own = {"__typename": "Repository", "nameWithOwner": "acme/app"}
        labels = {"nodes": [{"name": name} for name in self.labels]}
        merged = [
            {
                **pull,
                "state": "MERGED",
                "headRefName": pull["head"]["ref"],
                "baseRefName": pull["base"]["ref"],
                "mergeCommit": {"oid": pull["merge_commit_sha"]},
                "labels": labels,
                "files": {"nodes": []},
                "repository": own,
            }
            for pull in self.repo.pulls
            if "merged_at" in pull
        ]

        def describe_commit(oid: str) -> dict[str, Any]:
            pulls = {"nodes": [pull for pull in merged if pull["merge_commit_sha"] == oid]}
            message = self.git("log", "-1", "--format=%B", oid)
            return {"__typename": "Commit", "oid": oid, "message": message, "associatedPullRequests": pulls}

        history = {"nodes": list(map(describe_commit, self.git("rev-list", "main").split()))}
        repository = own | {
            "ref": {"target": {"__typename": "Commit", "history": history}},
            "object": describe_commit,
            "pullRequests": lambda states=(), **_: {"nodes": merged if "MERGED" in states else []},
        }

        def resolve(source: dict[str, Any], info: graphql.GraphQLResolveInfo, **arguments: Any) -> Any:
            value = source[info.field_name] if info.field_name in source else _build_empty(info.return_type)
            return value(**arguments) if callable(value) else value

        schema, document = load_graphql_schema(), graphql.parse(call.body["query"])
        self.forge.validation_errors += map(str, graphql.validate(schema, document))
        root = {"repository": repository}
        result = graphql.execute_sync(schema, document, root, None, call.body["variables"], field_resolver=resolve)
        return make_json_reply(result.formatted)


def _build_empty(kind: Any) -> Any:
    inner = graphql.get_nullable_type(kind)
    if graphql.is_list_type(inner):
        return []
    if inner is kind:
        return None
    if graphql.is_enum_type(inner):
        return next(iter(inner.values))
    return _EMPTY.get(inner.name, "") if graphql.is_scalar_type(inner) else {}
