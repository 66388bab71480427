"""Reads the secrets of a command, and refuses it if another of its inputs contains one."""

import os
from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from coterie.cli.workflow.secret_options import read_dotenv, read_value_options
from coterie.client.calls.client import Client
from coterie.client.run_secrets import Input, RunSecrets, describe_texts
from coterie.client.stored_values import filter_by_repository
from coterie.features.exec.options import Options
from coterie.features.exec.send.items import Items
from coterie.features.exec.send.lists.chunks import Chunks
from coterie.formats.checked_secrets import is_credential
from coterie.formats.file_archive import CHUNK_BYTES
from coterie.source.git.repository_names import find_repository_names

_VARIABLE_HINT: Final = 'let the command read the variable, as in: sh -c \'curl -H "Authorization: $NAME" "$1"\' sh'
_FILE_HINT: Final = "remove the value from the file, or leave the file out with --exclude"


def _read_secrets(client: Client, options: Options) -> RunSecrets:
    """A secret that is stored needs no value. Raise UserError."""
    repositories = find_repository_names(Path.cwd())
    entries = filter_by_repository(client.list_values("secret")["values"], repositories)
    stored = {entry["name"] for entry in entries if not entry["environment"]}
    supplied = [text for text in options.secret if text in os.environ or text.upper() not in stored]
    in_files = {name: value for path in options.secret_file for name, value in read_dotenv(path).items()}
    assignments = [f"{name}={value}" for name, value in in_files.items()]  # a pipe can be read only once
    values = read_value_options([*assignments, *supplied], (), (), ()).secrets
    named = [text.partition("=")[0] for text in options.secret]
    names = list(dict.fromkeys((*in_files, *named)))
    checked = [name for name in names if name in named or is_credential(name, values[name.upper()])]
    return RunSecrets(client, names, values, repositories, checked, options.reveal_secret)


class SecretChecks:
    """The constructor and the methods raise UserError or OSError."""

    def __init__(self, client: Client, options: Options) -> None:
        self._options = options
        self.secrets = _read_secrets(client, options)

    def refuse_in_command(self, items: Items, variables: Mapping[str, str]) -> None:
        """These texts reach titles, logs and commit messages, so that even a revealed secret must not be in them."""
        options = self._options
        names = (options.name, options.branch, options.state, *options.outputs, *options.include, *options.discard)
        self.secrets.refuse(
            [
                describe_texts("the command", options.arguments, _VARIABLE_HINT),
                describe_texts("--setup", [options.setup or ""], "put it in single quotes, so that it reads $NAME"),
                describe_texts("an option", filter(None, names), "choose another name"),
                *(
                    describe_texts(f"the variable {name}", [value], f"pass it only with --secret {name}")
                    for name, value in variables.items()
                ),
                describe_texts("the list", items, _VARIABLE_HINT),
            ]
        )
        if isinstance(items, Chunks):
            with items.path.open("rb") as file:
                self.refuse_in_stream("the list", iter(partial(file.read, CHUNK_BYTES), b""))

    def refuse_in_stream(self, subject: str, chunks: Iterable[bytes]) -> None:
        self.secrets.refuse([Input(subject, chunks, _VARIABLE_HINT)])

    def refuse_in_files(self, paths: Iterable[Path]) -> None:
        self.secrets.refuse_in_files(paths, _FILE_HINT)

    def refuse_in_seed(self, paths: Iterable[Path]) -> None:
        """The first content of `--output` or `--state` is often the last run's result, with what that has revealed."""
        hint = "remove the value from the file, or move the file away"
        replace(self.secrets, checked=self.secrets.unrevealed).refuse_in_files(paths, hint)
