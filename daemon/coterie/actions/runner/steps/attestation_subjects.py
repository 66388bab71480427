"""The files and images that a job's steps declare in GITHUB_ARTIFACTS, for later steps that attest them.

Source: the description of actions/runner#4527, and actions/attest.
"""

import hashlib
import json
import os
import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from coterie.actions.runner.steps.environment_files import BadFileCommand
from coterie.sandbox.untrusted_files import open_guarded
from coterie.sandbox.workspace import Workspace

SUBJECTS_MAX: Final = 500
LINE_CHARS_MAX: Final = 4096
HASHED_BYTES_MAX: Final = 8 * 1024**3
"""The total size of one job's files. Hashing cannot be cancelled."""
CHUNK_BYTES: Final = 1024 * 1024
_IMAGE: Final = re.compile(r"(?:oci://)?(.+)@(sha256:[0-9a-f]{64}|sha384:[0-9a-f]{96}|sha512:[0-9a-f]{128})")


@dataclass(slots=True)
class AttestationSubjects:
    """The subjects of one job, by name."""

    workspace: Workspace
    _subjects: dict[str, dict[str, str]] = field(default_factory=dict[str, dict[str, str]])
    _hashed_bytes: int = 0

    def encode(self) -> bytes:
        """Return the content of GITHUB_ARTIFACTS_LIST."""
        return json.dumps({"version": 1, "subjects": list(self._subjects.values())}).encode()

    def declare(self, text: str) -> None:
        """Add the subject on each line. This blocks while it reads files. Raise BadFileCommand for an invalid one."""
        for line in filter(None, map(str.strip, text.splitlines())):
            if line.startswith("#"):
                continue
            if len(self._subjects) >= SUBJECTS_MAX:
                raise BadFileCommand(f"a job can declare at most {SUBJECTS_MAX} artifacts")
            if len(line) > LINE_CHARS_MAX:
                raise BadFileCommand(f"the name of an artifact is longer than {LINE_CHARS_MAX} characters")
            if image := _IMAGE.fullmatch(line):
                subject = {"name": image[1], "digest": image[2], "kind": "oci"}
            else:
                path = line.removeprefix("file://")
                subject = {"name": os.path.basename(path), "digest": self._hash_file(path), "kind": "file"}
            if self._subjects.setdefault(subject["name"], subject) != subject:
                raise BadFileCommand(f"the artifact {subject['name']} was already declared with another digest")

    def _hash_file(self, name: str) -> str:
        workspace = self.workspace
        file = open_guarded(Path(workspace.to_host(str(workspace.job_source / name))), workspace.root.resolve())
        if file is None:
            raise BadFileCommand(f"the artifact {name} is not a file in the job's directories")
        with file:
            self._hashed_bytes += os.fstat(file.fileno()).st_size
            if self._hashed_bytes > HASHED_BYTES_MAX:
                raise BadFileCommand(f"the declared artifacts exceed {HASHED_BYTES_MAX // 1024**3} GiB")
            digest = hashlib.sha256()
            while chunk := file.read(CHUNK_BYTES):
                digest.update(chunk)
            return f"sha256:{digest.hexdigest()}"
