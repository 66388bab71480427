"""`coterie repository migrate 'acme/*'`: applies a step to each repository that matches a pattern."""

import shlex
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from coterie.cli.cluster.membership import confirm
from coterie.cli.forge.patterns import add_pattern, apply_to_each, print_findings, print_left_out, require_success
from coterie.cli.render.output import print_json, print_message, print_table, print_text
from coterie.client.calls.client import GIT_TIMEOUT_S, Client
from coterie.client.calls.connection import Body
from coterie.features.migration.documents import MigrationDocument
from coterie.formats.documents import PatternDocument
from coterie.formats.humanize import format_count, format_names
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.scheduling.repository_patterns import matches_pattern

Documents = Mapping[str, MigrationDocument]
UNSET_SECRETS: Final = "\nThe forge does not reveal secrets. Jobs get empty values until you set these:"


def send_step(client: Client, request: Body) -> MigrationDocument:
    document: MigrationDocument = client.post("/v1/repositories/migrate", request, timeout_s=GIT_TIMEOUT_S)
    return document


def format_secret_command(name: str, environment: str, scope: str) -> str:
    options = ("--environment", environment) if environment else ()
    return shlex.join(("coterie", "secret", "set", name, "-r", scope, *options))


@dataclass(slots=True)
class OrganizationMigration:
    """One command. `request` is that for a single repository, except that its location is the pattern."""

    client: Client
    request: Body
    files: tuple[str, ...]
    _pattern: PatternDocument | None = None
    _urls: Mapping[str, str] = field(default_factory=dict[str, str])
    """The location of each repository, by name. The daemon finds an added one by its name alone."""
    _failures: dict[str, str] = field(default_factory=dict[str, str])
    _files: dict[str, list[str]] = field(default_factory=dict[str, list[str]])
    """Those of `files` that each repository has."""

    def run(self, *, yes: bool, allows_unset_secrets: bool, as_json: bool) -> bool:
        """Return whether the step applied to any workflow. Raise UserError at the end if a repository has failed."""
        step = self.request["step"]
        self._find_repositories()
        print_message(f"reading the repositories that match: {len(self._urls)}")
        documents = apply_to_each(self._urls, self._preview, self._failures)
        if self.files and documents and not any(self._files.values()):
            raise NotFound(f"no matching repository has {' or '.join(self.files)}", "check the names after -w")
        due = {name: item for name, item in documents.items() if step != "plan" and (item["chosen"] or item["changes"])}
        asks = bool(due) and step != "shadow" and not yes
        if asks:
            self._confirm(documents, due, as_json)
        elif step == "move" and not allows_unset_secrets:
            for name in [name for name, item in due.items() if item["chosen"] and item["secrets"]]:
                unset = ", ".join(secret["name"] for secret in due.pop(name)["secrets"])
                self._failures[name] = f"not moved, because of unset secrets: {unset}; or add --allow-unset-secrets"
        try:
            results = apply_to_each(due, lambda name: self._apply(name, due[name]), self._failures)
        except KeyboardInterrupt:
            print_message(f"the {step} is unfinished; run the same command again to finish it")
            raise
        if as_json:
            repositories = list((documents | results).values())
            print_json({"schema": "coterie.migrations/1", "repositories": repositories, "failures": self._failures})
        elif not asks:
            self._print_report(documents | results)
        # A preview's notes about imports are not repeated, and those of a question have been printed.
        print_findings([*(() if asks else _list_notes(documents)), *_list_notes(results)])
        require_success(self._failures, len(self._urls))
        if step != "plan" and not due:
            print_message(f"there is nothing to {step}")
        return any(item["chosen"] for item in documents.values())

    def _find_repositories(self) -> None:
        """An undo adds nothing, and also works after the pattern has been removed."""
        if self.request["step"] != "undo":
            keys = {key: value for key, value in self.request.items() if key in ("location", "token", "shared")}
            self._pattern = add_pattern(self.client, {**keys, "migration": True})
            self._urls = self._pattern.get("selected", {})
            return
        from coterie.forge.sync.locations import normalize_location

        pattern = normalize_location(str(self.request["location"]))
        self._urls = {
            item["repository"]: item["repository"]
            for item in self.client.repositories()["repositories"]
            if (item["mode"], item["state"]) == ("added", "active") and matches_pattern(pattern, item["repository"])
        }
        if not self._urls:
            raise NotFound(f"no added repository matches {pattern}", "see: coterie repository list")

    def _send(self, name: str, **changes: object) -> MigrationDocument:
        request = {**self.request, "location": self._urls[name], "workflows": self._files.get(name, ()), **changes}
        return send_step(self.client, request)

    def _preview(self, name: str) -> MigrationDocument:
        document = self._send(name, dry_run=True)
        if not self.files:
            return document
        existing = {item["file"] for item in document["workflows"]}
        self._files[name] = [file for file in self.files if file.rpartition("/")[2] in existing]
        if not self._files[name]:
            return {**document, "chosen": [], "changes": [], "secrets": []}
        named = self._send(name, dry_run=True)
        return {**named, "notes": list(dict.fromkeys((*document["notes"], *named["notes"])))}

    def _apply(self, name: str, preview: MigrationDocument) -> MigrationDocument:
        document = self._send(name, confirmed=(*preview["chosen"], *preview["changes"]))
        print_message(f"{name}: done")
        return document

    def _confirm(self, documents: Documents, due: Documents, as_json: bool) -> None:
        if not as_json:
            self._print_report(documents)
        print_findings(_list_notes(documents))
        print_findings((name, f"this will {change}") for name, item in due.items() for change in item["changes"])
        is_move = self.request["step"] == "move"
        unset = sorted({secret["name"] for item in due.values() for secret in item["secrets"]})
        if is_move and unset:
            print_message(f"warning: these secrets are not set: {', '.join(unset)}")
        count = format_count(sum(len(item["chosen"]) for item in due.values()), "workflow")
        try:
            confirm(f"Run {count} of {format_names(list(due))} only on the {'coterie' if is_move else 'forge'}?", False)
        except UserError:
            print_findings(self._failures.items())
            raise

    def _print_report(self, documents: Documents) -> None:
        rows = [
            [name, *_summarize(documents.get(name)), "failed" if name in self._failures else ""] for name in self._urls
        ]
        print_table(["repository", "moved", "can move", "stay", "shadow runs", "problem"], rows)
        if commands := list(self._list_secret_commands(documents)):
            print_text("\n  ".join((UNSET_SECRETS, *commands)))
        workflows = [(name, item) for name, document in documents.items() for item in document["workflows"]]
        warnings = ((name, f"{item['file']}: {text}") for name, item in workflows for text in item.get("warnings", ()))
        print_findings(warnings, "warning: ")
        if any(item["obstacles"] for _, item in workflows):
            print_message("to see why workflows stay on the forge, run: coterie repository migrate REPOSITORY")
        if self._pattern is not None:
            print_left_out(self._pattern)

    def _list_secret_commands(self, documents: Documents) -> Iterator[str]:
        """Suggest the pattern only for a secret that the forge gives to all that it selects. It skips public ones."""
        users = defaultdict[tuple[str, str], list[str]](list)
        for name, document in documents.items():
            for secret in document["secrets"] if self._pattern else ():
                if secret.get("is_override"):
                    command = format_secret_command(secret["name"], secret["environment"], name)
                    yield f"{command}  # its own value, not the organization's"
                else:
                    users[secret["name"], secret["environment"]].append(name)
        public = {item["repository"] for item in self.client.repositories()["repositories"] if item["is_public"]}
        for key, names in sorted(users.items()):
            private = [name for name in names if name not in public]
            if self._pattern and len(private) > 1 and _is_owner_secret(self._pattern, *key):
                command = format_secret_command(*key, self._pattern["pattern"])
                yield f"{command}  # the organization's value, used by {len(private)} repositories"
                names = sorted(public.intersection(names))
            yield from (format_secret_command(*key, name) for name in names)


def _is_owner_secret(pattern: PatternDocument, name: str, environment: str) -> bool:
    """An environment can have its own value, which only its repository's rules protect."""
    return not environment and name.upper() in pattern.get("owner_secrets", ())


def _list_notes(documents: Documents) -> list[tuple[str, str]]:
    return [(name, note) for name, document in documents.items() for note in document["notes"]]


def _summarize(document: MigrationDocument | None) -> list[str]:
    if document is None:
        return [""] * 4
    others = [item for item in document["workflows"] if item["mode"] != "moved"]
    staying = sum(bool(item["obstacles"]) for item in others)
    runs = document["comparisons"]
    agreeing = sum(item["result"] == item["forge_result"] for item in runs)
    counts = len(document["workflows"]) - len(others), len(others) - staying, staying
    return [*map(str, counts), f"{agreeing} of {len(runs)} as on the forge" if runs else ""]
