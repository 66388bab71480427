"""Runs `coterie exec` up to its request, without a daemon."""

import io
import json
from collections.abc import Sequence
from pathlib import Path
from zipfile import ZipFile

from coterie.features.exec.command import exec_command
from coterie.features.exec.options import FailureLimit, Options
from coterie.features.exec.submission import Submission

Machines = Sequence[tuple[str, str]]
"""The release and the state of each machine."""
UPGRADED: Machines = (("0.7", "self"),)


class FakeClient:
    def __init__(self, machines: Machines) -> None:
        self._machines = machines
        self.blobs: dict[str, bytes] = {}

    def members(self):
        worker = {"roles": ["work"], "slots": 1}
        return {
            "members": [
                {
                    **worker,
                    "peer": version,
                    "name": f"box-{version}",
                    "labels": [f"has-{version}"],
                    "version": version,
                    "state": state,
                }
                for version, state in self._machines
            ]
        }

    def send_source(self, tar: Path):
        return {"source": "source"}

    def put_blob(self, file: Path, route: str):
        cid = f"blob-{len(self.blobs)}"
        self.blobs[cid] = file.read_bytes()
        return {"cid": cid}


class Submitted:
    """What the command would submit from the current directory, whose parent gets the temporary files."""

    def __init__(self, command_line: list[str], machines: Machines = UPGRADED) -> None:
        values = exec_command.make_context("exec", command_line).params
        if values["max_failures"] is not None:
            values["max_failures"] = FailureLimit.parse(values["max_failures"])
        options = Options(**{name: values[name] for name in Options.__slots__})
        self._client = FakeClient(machines)
        self._request = Submission(self._client, options, Path("..")).upload()
        self.jobs = json.loads(self._request["text"])["jobs"]

    def read_json(self, artifact: str, member: str):
        with ZipFile(io.BytesIO(self._client.blobs[self._request["artifacts"][artifact]])) as archive:
            return json.loads(archive.read(member))
