"""Runs `coterie exec` up to its request, without a daemon."""

import io
import json
import os
from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path
from zipfile import ZipFile

from coterie.features.exec.command import exec_command
from coterie.features.exec.local.done_file import DoneFile
from coterie.features.exec.local.records import Destination
from coterie.features.exec.options import Options
from coterie.features.exec.receive.outcome import DeliveryOptions
from coterie.features.exec.repetition.selection import Repetition
from coterie.features.exec.send.list_submission import ListSubmission
from coterie.features.exec.send.single_submission import SingleSubmission
from coterie.formats.input_index import INDEX_ARTIFACT, InputIndex
from coterie_protocols.formats.unixfs import compute_file_cid

Machines = Sequence[tuple[str, str]]
"""The release and the state of each machine."""
UPGRADED: Machines = (("0.8", "self"),)
BLOB_BYTES_MAX = 100_000


class FakeClient:
    def __init__(self, machines: Machines = UPGRADED, *, remote: str | None = None) -> None:
        self._machines = machines
        self.remote = remote
        self.blobs: dict[str, bytes] = {}
        self.uploaded: list[bytes] = []

    def members(self):
        worker = {"roles": ["work"], "slots": 1}
        return {
            "members": [
                {
                    **worker,
                    "peer": version,
                    "name": f"box-{version}",
                    "labels": [f"has-{version}", "coterie-git"],
                    "version": version,
                    "state": state,
                }
                for version, state in self._machines
            ]
        }

    def get(self, route: str):
        return {"/v1/exec/limits": {"blob_bytes_max": BLOB_BYTES_MAX}}[route]

    def status(self):
        return {"peer": "submitter"}

    def list_values(self, kind: str):
        return {"values": []}

    def repositories(self):
        return {"repositories": []}

    def send_source(self, tar: Path):
        return {"source": "source"}

    def put_blob(self, file: Path, route: str):
        content = file.read_bytes()
        assert len(content) <= BLOB_BYTES_MAX
        self.uploaded.append(content)
        cid = compute_file_cid(content)
        self.blobs[cid] = content
        return {"cid": cid}

    def post(self, route: str, body, timeout_s: float):
        assert route == "/v1/exec/inputs/missing"
        return {"cids": [cid for cid in body["cids"] if cid not in self.blobs]}


def parse_options(command_line: list[str]) -> Options:
    values = exec_command.make_context("exec", command_line).params
    options = Options.parse({name: values[name] for name in Options.__slots__ if name in values})
    options.check()
    return options


class Submitted:
    """What the command would submit from the current directory, whose parent gets the temporary files."""

    def __init__(
        self, command_line: list[str], machines: Machines = UPGRADED, client: FakeClient | None = None
    ) -> None:
        options = parse_options(command_line)
        self._client = client or FakeClient(machines)
        with DoneFile.open(options.done) if options.done else nullcontext() as done:
            kind = ListSubmission if options.has_items else SingleSubmission
            submission = kind(self._client, options, Path(".."), done)
            if done is not None:
                delivery = DeliveryOptions(Destination(os.getcwd(), options.outputs), False, None, done=done)
                Repetition(self._client, options, submission, delivery, Path("..")).select()
            self._request = submission.upload()
        self.jobs = json.loads(self._request["text"])["jobs"]

    @property
    def artifacts(self) -> dict[str, bytes]:
        return {name: self._client.blobs[cid] for name, cid in self._request["artifacts"].items()}

    @property
    def blobs(self) -> dict[str, bytes]:
        return self._client.blobs

    @property
    def index(self) -> InputIndex:
        return InputIndex.decode_untrusted(self.artifacts[INDEX_ARTIFACT])

    def read(self, artifact: str, member: str) -> bytes:
        with ZipFile(io.BytesIO(self.artifacts[artifact])) as archive:
            return archive.read(member)

    def read_json(self, artifact: str, member: str):
        return json.loads(self.read(artifact, member))
