"""Builds the request that submits or registers a command. A subclass uploads the files of one command or of a list."""

from abc import ABC, abstractmethod
from pathlib import Path
from typing import TYPE_CHECKING, Any

from coterie.cli.runs.recorded_names import fetch_recorded_names
from coterie.cli.workflow.git_facts import read_git_facts
from coterie.client.calls.client import Client
from coterie.features.exec.invocation import name_workflow_file
from coterie.features.exec.options import Options
from coterie.features.exec.send.checked_command import CheckedCommand
from coterie.features.exec.send.input_blobs import InputBlobs
from coterie.features.exec.send.uploads import Uploads
from coterie_protocols.workflow.run_metadata import RunMetadata

if TYPE_CHECKING:
    from coterie.features.exec.local.done_file import DoneFile


class Submission(ABC):
    """The constructor checks what it can before anything is uploaded. It and the methods raise UserError or OSError."""

    def __init__(self, client: Client, options: Options, scratch: Path, done: "DoneFile | None" = None) -> None:
        self._client = client
        self._options = options
        self._done = done
        self._command = CheckedCommand(client, options, scratch, done)
        self._files = self._command.files
        self._uploads = Uploads(
            client, self._files.tree, scratch, is_dry_run=options.dry_run, is_scheduled=bool(options.cron)
        )
        self._input_blobs = InputBlobs(self._uploads)
        self._project = RunMetadata()

    @abstractmethod
    def list_commands(self, count: int) -> list[list[str]]:
        """Return the first ones that would run."""

    @abstractmethod
    def measure(self) -> int:
        """Check the files as `upload` does, and return how many bytes that would send, before compression."""

    @abstractmethod
    def _upload_files(self) -> str:
        """Pack the source tree, upload the artifacts, and return the workflow."""

    def upload(self) -> dict[str, Any]:
        text = self._upload_files()
        self._input_blobs.send_index()
        checks = self._command.checks
        git = read_git_facts(Path.cwd(), lambda: fetch_recorded_names(self._client))
        git |= RunMetadata(kind="list" if self._options.has_items else "command")
        git |= self._project
        if not self._options.cron:
            git = git.with_uncommitted_changes()  # a trial run, which neither reports on a commit nor notifies
        return {
            "file": name_workflow_file(self._command.builder.name),
            "text": text,
            "git": git.to_map(),
            **self._client.send_source(self._uploads.source),
            "artifacts": self._uploads.artifacts,
            **(checks.secrets.request_fields if checks else {}),
        }

    def _claim_name(self) -> None:
        """Call it after the checks of the files, so that a refused command takes no name, and before any seed."""
        if self._options.claims_name:
            from coterie.features.exec.send.project_name import claim_name

            self._project = claim_name(self._client, self._options, self._files.tree.root)
