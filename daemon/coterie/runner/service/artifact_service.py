"""The artifact service of GitHub's results API, as JSON over Twirp.

Source: actions/toolkit, packages/artifact/src/generated/results/api/v1/artifact.ts and src/internal.
"""

import os
import zipfile
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import trio

from coterie.formats.artifact_file import AS_IS, artifact_digest, artifact_number, check_artifact_name, single_file
from coterie.ports.tasks import ArtifactStore
from coterie.runner.built_in.action import ActionFailed
from coterie.runner.built_in.upload_artifact import TAKEN, keep_artifact
from coterie.runner.service.http import FilePart, RequestRefused
from coterie.runner.service.storage import ServedDownload, Storage
from coterie.system.wall_clock import rfc3339
from coterie_protocols.clock.ops import Artifact
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError

ZIP: Final = "application/zip"


class ArtifactService:
    """The artifacts of the job's run; `job` is the name by which the client speaks of itself."""

    def __init__(self, store: ArtifactStore, storage: Storage, run: str, job: str) -> None:
        self._store = store
        self._storage = storage
        self._ids = {"workflow_run_backend_id": run, "workflow_job_run_backend_id": job}
        self._uploads: dict[str, tuple[str, bool]] = {}
        self._digests: dict[Cid, str] = {}

    async def create_artifact(self, given: dict[str, Any]) -> dict[str, Any]:
        """Says where the bytes are to go. Raises RequestRefused."""
        name = str(given.get("name", ""))
        try:
            check_artifact_name(name)
        except UserError as error:
            raise RequestRefused(400, "invalid_argument", error.message) from None
        if name in self._uploads or self._store.is_taken(name):
            raise RequestRefused(409, "already_exists", TAKEN)
        key, url = self._storage.upload_url()
        self._uploads[name] = key, given.get("mime_type", ZIP) == ZIP
        return {"ok": True, "signed_upload_url": url}

    async def finalize_artifact(self, given: dict[str, Any]) -> dict[str, Any]:
        """Keeps what was uploaded. Raises RequestRefused."""
        name = str(given.get("name", ""))
        key, is_zip = self._uploads.pop(name, ("", True))
        file = self._storage.uploaded(key or "none")
        try:
            if not is_zip:
                await trio.to_thread.run_sync(_wrap, file, name)
            artifact = await keep_artifact(self._store, name, file, overwrite=False)
        except (ActionFailed, UserError) as error:
            raise RequestRefused(400, "failed_precondition", str(error)) from None
        finally:
            self._storage.forget(key)
        return {"ok": True, "artifact_id": str(artifact_number(artifact))}

    async def list_artifacts(self, given: dict[str, Any]) -> dict[str, Any]:
        """Lists the artifacts of the run, by name or number where one is given."""
        name, number = given.get("name_filter"), given.get("id_filter")
        found = [
            artifact
            for artifact in self._store.artifacts()
            if name in (None, artifact.name)
            and str(number or artifact_number(artifact)) == str(artifact_number(artifact))
        ]
        is_one = name is not None or number is not None
        return {"artifacts": [await self._listed(artifact, is_one) for artifact in found]}

    async def _listed(self, artifact: Artifact, is_wanted: bool) -> dict[str, Any]:
        """An artifact as the client knows it. The digest of one that another machine made takes its bytes, which are
        brought where they are wanted anyway."""
        told = {**self._ids, "database_id": str(artifact_number(artifact)), "name": artifact.name}
        told["size"] = str(artifact.size_bytes)
        if artifact.created_ms:
            told["created_at"] = rfc3339(artifact.created_ms)
        digest = artifact.digest or self._digests.get(artifact.blob, "")
        if is_wanted and not digest:
            with suppress(UserError):  # who asks for the bytes is told
                file = await self._store.bring(artifact.blob)
                digest = self._digests[artifact.blob] = await trio.to_thread.run_sync(artifact_digest, file)
        return {**told, "digest": f"sha256:{digest}"} if digest else told

    async def get_signed_artifact_url(self, given: dict[str, Any]) -> dict[str, Any]:
        """Says where the bytes are, once they are on this machine. Raises RequestRefused."""
        name = str(given.get("name", ""))
        artifact = self._find(name)
        if artifact is None:
            raise RequestRefused(404, "not_found", f"no artifact {name!r} in this run")
        try:
            file = await self._store.bring(artifact.blob)
        except UserError as error:
            raise RequestRefused(404, "not_found", error.message) from None
        return {"signed_url": self._storage.download_url(await trio.to_thread.run_sync(_download, file, name))}

    async def delete_artifact(self, given: dict[str, Any]) -> dict[str, Any]:
        """Takes one out of the run. Raises RequestRefused."""
        artifact = self._find(str(given.get("name", "")))
        if artifact is None:
            raise RequestRefused(404, "not_found", "no such artifact in this run")
        self._store.drop_artifact(artifact.name)
        return {"ok": True, "artifact_id": str(artifact_number(artifact))}

    def _find(self, name: str) -> Artifact | None:
        return next((artifact for artifact in self._store.artifacts() if artifact.name == name), None)


def _wrap(file: Path, name: str) -> None:
    """Makes the zip file that stands for a single file."""
    beside = file.with_name(f"{file.name}.zip")
    with zipfile.ZipFile(beside, "w", zipfile.ZIP_STORED) as archive:
        archive.comment = AS_IS
        archive.write(file, name)
    beside.replace(file)


def _download(file: Path, name: str) -> ServedDownload:
    """The file for the client: the zip file, or the single file for which it stands."""
    single = single_file(file)
    if single is None:
        disposition = f"attachment; filename*=UTF-8''{quote(name)}.zip"
        part = FilePart(file, 0, os.path.getsize(file))
        return ServedDownload(part, {"content-type": ZIP, "content-disposition": disposition})
    name, start, length = single
    return ServedDownload(
        FilePart(file, start, length), {"content-disposition": f"attachment; filename*=UTF-8''{quote(name)}"}
    )
