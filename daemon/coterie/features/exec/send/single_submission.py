"""Uploads the files of a command without items: the first content of its outputs and its state, and its input."""

from pathlib import Path

from coterie.features.exec.invocation import SEED_ARTIFACT
from coterie.features.exec.send.initial_state import seed_named_state
from coterie.features.exec.send.source_archive import pack_source
from coterie.features.exec.send.standard_input import upload_stdin
from coterie.features.exec.send.submission import Submission
from coterie.source.seeds import list_seed, select_seed


class SingleSubmission(Submission):
    def list_commands(self, count: int) -> list[list[str]]:
        return [list(self._command.builder.invocation.arguments)]

    def measure(self) -> int:
        pack_source(self._command, self._uploads, self._input_blobs)
        return self._uploads.measure() + sum(path.stat().st_size for path in self._list_output_seed() if path.is_file())

    def _upload_files(self) -> str:
        pack_source(self._command, self._uploads, self._input_blobs)
        self._refuse_secrets_in_seeds()
        if self._files.output_seed and self._files.output_seed.members:
            self._files.output_seed.upload(self._uploads)
        self._claim_name()
        if self._options.state:
            text = self._upload_state(Path(self._options.state))
        else:
            text = self._command.builder.build_single("", has_seed=False)
        if self._options.stdin:
            upload_stdin(self._uploads, self._command.checks)
        return text

    def _list_output_seed(self) -> list[Path]:
        seed = self._files.output_seed
        return [member.path for member in seed.members] if seed else []

    def _refuse_secrets_in_seeds(self) -> None:
        checks = self._command.checks
        if checks is None:
            return
        checks.refuse_in_seed(self._list_output_seed())
        if self._options.state:
            tree = self._files.tree
            checks.refuse_in_seed(tree.root / name for name in list_seed(tree, Path(self._options.state)))

    def _upload_state(self, directory: Path) -> str:
        """Return the workflow, which is built first because it can still be refused."""
        tree = self._files.tree
        name = self._options.name
        has_seed = directory.is_dir() and any(directory.iterdir())
        text = self._command.builder.build_single(tree.to_name(str(directory)), has_seed=has_seed and not name)
        if name:
            seed_named_state(self._client, name, directory if has_seed else None, str(directory), tree)
        elif has_seed:
            from coterie.features.exec.seed import pack_seed  # slow to import

            pack_seed(directory, self._uploads.archive, select_seed(tree, directory))
            self._uploads.add_artifact(SEED_ARTIFACT, self._uploads.archive)
        return text
