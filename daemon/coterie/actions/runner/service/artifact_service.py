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

from coterie.actions.runner.built_in.action import ActionFailed
from coterie.actions.runner.built_in.upload_artifact import NAME_CONFLICT_MESSAGE, store_artifact
from coterie.actions.runner.service.http import FilePart, ToolkitHttpError
from coterie.actions.runner.service.storage import ServedDownload, Storage
from coterie.formats.artifact_file import (
    SINGLE_FILE_COMMENT,
    check_artifact_name,
    compute_artifact_digest,
    compute_artifact_id,
    find_single_file,
)
from coterie.node.ports.tasks import ArtifactStore
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.clock.ops import Artifact
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError

ZIP: Final = "application/zip"
FILE_NAME_CHARS_MAX: Final = 255


class ArtifactService:
    """Serves the artifacts of the job's run. `job` is the ID by which the client identifies itself."""

    def __init__(self, store: ArtifactStore, storage: Storage, run: str, job: str) -> None:
        self._store = store
        self._storage = storage
        self._ids = {"workflow_run_backend_id": run, "workflow_job_run_backend_id": job}
        self._uploads: dict[str, tuple[str, bool]] = {}
        self._digests: dict[Cid, str] = {}

    async def create_artifact(self, request: dict[str, Any]) -> dict[str, Any]:
        """Return the upload URL for a new artifact. Raise ToolkitHttpError on failure."""
        name = str(request.get("name", ""))
        try:
            check_artifact_name(name)
        except UserError as error:
            raise ToolkitHttpError(400, "invalid_argument", error.message) from None
        if name in self._uploads or self._store.has_artifact(name):
            raise ToolkitHttpError(409, "already_exists", NAME_CONFLICT_MESSAGE)
        key, url = self._storage.create_upload()
        self._uploads[name] = key, request.get("mime_type", ZIP) == ZIP
        return {"ok": True, "signed_upload_url": url}

    async def finalize_artifact(self, request: dict[str, Any]) -> dict[str, Any]:
        """Store an uploaded artifact. Raise ToolkitHttpError on failure."""
        name = str(request.get("name", ""))
        key, is_zip = self._uploads.pop(name, ("", True))
        file = self._storage.get_uploaded_file(key or "none")
        try:
            if not is_zip:
                await trio.to_thread.run_sync(_wrap_in_zip, file, name)
            artifact = await store_artifact(self._store, name, file, overwrite=False)
        except (ActionFailed, UserError) as error:
            raise ToolkitHttpError(400, "failed_precondition", str(error)) from None
        finally:
            self._storage.delete_upload(key)
        return {"ok": True, "artifact_id": str(compute_artifact_id(artifact))}

    async def list_artifacts(self, request: dict[str, Any]) -> dict[str, Any]:
        """List the run's artifacts, optionally filtered by name or ID."""
        name, number = request.get("name_filter"), request.get("id_filter")
        matching = [
            artifact
            for artifact in self._store.list_artifacts()
            if name in (None, artifact.name)
            and str(number or compute_artifact_id(artifact)) == str(compute_artifact_id(artifact))
        ]
        is_filtered = name is not None or number is not None
        return {"artifacts": [await self._describe(artifact, is_filtered) for artifact in matching]}

    async def _describe(self, artifact: Artifact, needs_digest: bool) -> dict[str, Any]:
        """Describe an artifact for the client.

        Computing a missing digest requires fetching the artifact, so the digest is computed only if `needs_digest` is
        true. In that case, the client is about to download the artifact anyway.
        """
        description = {**self._ids, "database_id": str(compute_artifact_id(artifact)), "name": artifact.name}
        description["size"] = str(artifact.size_bytes)
        if artifact.created_ms:
            description["created_at"] = format_rfc3339(artifact.created_ms)
        digest = artifact.digest or self._digests.get(artifact.blob, "")
        if needs_digest and not digest:
            with suppress(UserError):  # the download request will report the error
                file = await self._store.fetch(artifact.blob)
                digest = self._digests[artifact.blob] = await trio.to_thread.run_sync(compute_artifact_digest, file)
        return {**description, "digest": f"sha256:{digest}"} if digest else description

    async def get_signed_artifact_url(self, request: dict[str, Any]) -> dict[str, Any]:
        """Fetch an artifact to this machine and return its download URL. Raise ToolkitHttpError on failure."""
        name = str(request.get("name", ""))
        artifact = self._find(name)
        if artifact is None:
            raise ToolkitHttpError(404, "not_found", f"no artifact {name!r} in this run")
        try:
            file = await self._store.fetch(artifact.blob)
        except UserError as error:
            raise ToolkitHttpError(404, "not_found", error.message) from None
        return {
            "signed_url": self._storage.create_download_url(await trio.to_thread.run_sync(_build_download, file, name))
        }

    async def delete_artifact(self, request: dict[str, Any]) -> dict[str, Any]:
        """Remove an artifact from the run. Raise ToolkitHttpError on failure."""
        artifact = self._find(str(request.get("name", "")))
        if artifact is None:
            raise ToolkitHttpError(404, "not_found", "no such artifact in this run")
        try:
            self._store.delete_artifact(artifact.name)
            await self._store.publish_artifact(artifact)
        except UserError as error:
            raise ToolkitHttpError(400, "failed_precondition", str(error)) from None
        return {"ok": True, "artifact_id": str(compute_artifact_id(artifact))}

    def _find(self, name: str) -> Artifact | None:
        return next((artifact for artifact in self._store.list_artifacts() if artifact.name == name), None)


def _wrap_in_zip(file: Path, name: str) -> None:
    """Replace `file` with a zip file that is marked as wrapping a single file."""
    zip_path = file.with_name(f"{file.name}.zip")
    with zipfile.ZipFile(zip_path, "w", zipfile.ZIP_STORED) as archive:
        archive.comment = SINGLE_FILE_COMMENT
        archive.write(file, name)
    zip_path.replace(file)


def _build_download(file: Path, name: str) -> ServedDownload:
    """Return the download for an artifact: the zip file, or the single file that it wraps."""
    single = find_single_file(file)
    if single is None:
        disposition = f"attachment; filename*=UTF-8''{quote(name)}.zip"
        part = FilePart(file, 0, os.path.getsize(file))
        return ServedDownload(part, {"content-type": ZIP, "content-disposition": disposition})
    name, start, length = single
    name = name[:FILE_NAME_CHARS_MAX]  # the job can forge the archive, and each URL keeps the name in memory
    return ServedDownload(
        FilePart(file, start, length), {"content-disposition": f"attachment; filename*=UTF-8''{quote(name)}"}
    )
