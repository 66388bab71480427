"""The metadata of a run: its Git facts, its repository, its kind, and the marks of trial runs and debug runs.

Plans, registrations, requests and saved local runs store it under `git`, as an ordered map of strings.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, Self, dataclass_transform

from coterie_protocols.clock.people import UNKNOWN_USER
from coterie_protocols.clock.provenance import Provenance, parse_provenance_untrusted, provenance_to_value
from coterie_protocols.dialects import DIALECTS
from coterie_protocols.names import PAUSE_S_MAX

_PROVENANCE_KEY: Final = "provenance"
_UNCOMMITTED_KEY: Final = "uncommitted"
_UNCONFIRMED_KEY: Final = "unconfirmed_fetch"
_REPEATED_KEY: Final = "repeated_fetch"
_SUBMITTERS_KEY: Final = "cache_submitters"
_RESTRICTED_KEY: Final = "restricted_environments"
_PEOPLE_KEY: Final = "upstream_people"
_PAUSE_KEY: Final = "pause_s"
_PAUSE_CHARS_MAX: Final = 256


@dataclass(frozen=True, slots=True)
class CallTarget:
    """What the `OWNER/NAME@REF` of a call was resolved to. An empty string means unknown."""

    commit: str
    ref: str
    """The full ref, or the ID of a pinned commit."""
    server: str
    """The URL of the server on which the repository was looked up, unless the machine's own files provided it."""


class _Entry:
    """A read-only attribute for the entry of the same name. An absent entry reads as an empty string."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._key = name

    def __get__(self, instance: "_StringMap | None", owner: type) -> "str | Self":
        return self if instance is None else instance._entries.get(self._key, "")


def _entry() -> Any:
    return _Entry()


@dataclass_transform(frozen_default=True, kw_only_default=True)
class _StringMap:
    """An immutable map of strings, whose subclass declares the known keys as attributes.

    A dataclass would lose the order of the entries, their unknown keys, and the difference between an empty entry and
    an absent one. All three determine the CID of a plan, which any release may decode and encode again.
    """

    __slots__ = ("_entries",)

    def __init__(self, **entries: str) -> None:
        if unknown := [key for key in entries if not isinstance(getattr(type(self), key, None), _Entry)]:
            raise TypeError(f"{type(self).__name__} has no field {unknown[0]!r}")
        self._entries = entries

    @classmethod
    def from_map(cls, entries: Mapping[str, str]) -> Self:
        """Wrap the stored form, which may have any keys."""
        instance = cls()
        instance._entries.update(entries)
        return instance

    def to_map(self) -> dict[str, str]:
        """Return the stored form."""
        return dict(self._entries)

    def drop_empty(self) -> Self:
        """Return a copy without the empty entries, which would otherwise override others in a union."""
        return self.from_map({key: value for key, value in self._entries.items() if value})

    def _replace(self, key: str, value: str | None) -> Self:
        """Return a copy that ends with the given entry, or lacks it if `value` is None."""
        others = {name: text for name, text in self._entries.items() if name != key}
        return self.from_map(others if value is None else {**others, key: value})

    def __or__(self, overrides: Self) -> Self:
        return self.from_map(self._entries | overrides._entries)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, type(self)) and self._entries == other._entries

    def __hash__(self) -> int:
        return hash(frozenset(self._entries.items()))

    def __repr__(self) -> str:
        return f"{type(self).__name__}.from_map({self._entries!r})"


class RunMetadata(_StringMap):
    """What is known about a run's commit and repository. An empty string means unknown.

    The attributes without a description are the fields of the `github` context that have the same name. To change
    some, form a union: `git | RunMetadata(ref="refs/heads/main")`.
    """

    __slots__ = ()

    sha: str = _entry()
    ref: str = _entry()
    ref_name: str = _entry()
    ref_type: str = _entry()
    head_ref: str = _entry()
    base_ref: str = _entry()
    actor: str = _entry()
    actor_id: str = _entry()
    repository: str = _entry()
    repository_id: str = _entry()
    repository_owner_id: str = _entry()
    server_url: str = _entry()
    api_url: str = _entry()
    graphql_url: str = _entry()
    run_id: str = _entry()
    """A placeholder for planning, which precedes the run's real ID."""
    run_number: str = _entry()
    workflow: str = _entry()
    """The name of the top-level workflow. Like `workflow_ref`, it is set only in a called workflow."""
    workflow_ref: str = _entry()
    title: str = _entry()
    """The subject of the commit."""
    default_branch: str = _entry()
    base_sha: str = _entry()
    """The base of a pull request for the commit."""
    origin: str = _entry()
    """The repository including its host, as in github.com/acme/app."""
    folder: str = _entry()
    """The hash of the repository's directory, if the repository has no host."""
    root_commit: str = _entry()
    """The first commit, which identifies a registered workflow's repository if it has no host."""
    former_names: str = _entry()
    """The names that the repository had before it was renamed, separated by spaces."""
    dependabot_ref: str = _entry()
    """The branch of the submitted files, if it is Dependabot's and a detached HEAD or a payload hides it from `ref`."""
    artifact_reader: str = _entry()
    """A workflow of the commit that can download the artifacts of other runs."""
    equivalent_head: str = _entry()
    """The head of the run's pull request, if it has the same tree as the run's commit."""
    withholds_caches: str = _entry()
    """Set if a rerun gives secrets to untrusted code. That consent does not cover the other commits of its scope."""
    pushing_jobs: str = _entry()
    """In a shadow run, the keys of the jobs that appear to push, separated by spaces."""
    called_commits: str = _entry()
    """The commits of the called workflows from other repositories, as `OWNER/NAME@REF=COMMIT` separated by spaces."""
    called_refs: str = _entry()
    """Like `called_commits`, with `FULL_REF@SERVER` as values. Releases before 0.5.0 do not record it."""
    kind: str = _entry()
    """The `RunKind` of a generated workflow. Reruns and the runs of a registration inherit it."""
    project: str = _entry()
    """The project that has submitted or registered the run. SPEC.md has the format, under "Owners"."""
    project_id: str = _entry()
    """The project of a command that has claimed the name of its state or its schedule."""
    requester: str = _entry()
    """The members for which the run was started, separated by spaces. This never comes from a client."""
    unconfirmed_owner: str = _entry()
    """Set if no admin has confirmed the repository's new owner. Each machine derives this from the clock."""
    unconfirmed_actor: str = _entry()
    """Set if the forge names the actor only as an author, so that someone else may have caused the event or commit."""

    @property
    def repository_name(self) -> str:
        """The repository's name, including its host if it has one."""
        return self.origin or self.repository

    @property
    def provenance(self) -> Provenance | None:
        """The provenance, or None if the run belongs to no recorded repository."""
        try:
            return parse_provenance_untrusted(json.loads(self._entries[_PROVENANCE_KEY]))
        except (KeyError, ValueError, RecursionError):
            return None

    def with_provenance(self, provenance: Provenance | None) -> Self:
        if provenance is None:
            return self._replace(_PROVENANCE_KEY, None)
        text = json.dumps(provenance_to_value(provenance), sort_keys=True, separators=(",", ":"))
        return self._replace(_PROVENANCE_KEY, text)

    def with_call_targets(self, targets: Mapping[str, CallTarget]) -> Self:
        commits = " ".join(f"{version}={targets[version].commit}" for version in sorted(targets))
        refs = " ".join(f"{version}={targets[version].ref}@{targets[version].server}" for version in sorted(targets))
        return self._replace("called_commits", commits or None)._replace("called_refs", refs or None)

    def get_call_target(self, version: str) -> CallTarget:
        """Return what a called workflow's `OWNER/NAME@REF` meant when the run was planned."""
        commit, resolved = (
            next((item.removeprefix(f"{version}=") for item in text.split() if item.startswith(f"{version}=")), "")
            for text in (self.called_commits, self.called_refs)
        )
        ref, _, server = resolved.partition("@")
        return CallTarget(commit, ref, server)

    def without_fetch(self) -> Self:
        """Return the metadata of a run that has the files of this one, but not the authority of a fetched commit."""
        provenance = self.provenance
        if provenance is None or not provenance.is_fetched:
            return self
        return self.with_provenance(replace(provenance, is_fetched=False))._replace(_UNCONFIRMED_KEY, "true")

    @property
    def is_packed_by_poller(self) -> bool:
        """Whether the source tree is said to be a poller's archive. This describes its layout and grants nothing."""
        provenance = self.provenance
        return (provenance is not None and provenance.is_fetched) or _UNCONFIRMED_KEY in self._entries

    @property
    def repeats_fetch(self) -> bool:
        """Whether the run is not fetched, but its result stands for that of a fetched run.

        The machine that runs a job derives this from the clock, whatever the plan says.
        """
        return _REPEATED_KEY in self._entries

    def with_repeated_fetch(self, repeats_fetch: bool) -> Self:
        return self._replace(_REPEATED_KEY, "true" if repeats_fetch else None)

    @property
    def cache_submitters(self) -> str:
        """The members behind a submitted run that may only submit, and so must not supply files to others' runs.

        The machine that runs a job derives this from the clock, whatever the plan says.
        """
        return self._entries.get(_SUBMITTERS_KEY, "")

    def with_cache_submitters(self, members: Iterable[str]) -> Self:
        return self._replace(_SUBMITTERS_KEY, " ".join(sorted(members)) or None)

    @property
    def restricted_environments(self) -> tuple[str, ...]:
        """The environments that the submitter's rules restricted to some refs. Those rules may be local to it."""
        return tuple(filter(None, self._entries.get(_RESTRICTED_KEY, "").split("\n")))

    def with_restricted_environments(self, names: Iterable[str]) -> Self:
        return self._replace(_RESTRICTED_KEY, "\n".join(sorted(names)) or None)

    @property
    def upstream_people(self) -> tuple[str, ...]:
        """The people who dispatched or reran the earlier runs of a `workflow_run` chain, as approvers are written."""
        return tuple(self._entries.get(_PEOPLE_KEY, "").split())

    def with_upstream_people(self, people: Iterable[str]) -> Self:
        return self._replace(_PEOPLE_KEY, " ".join(sorted(set(people))) or None)

    @property
    def has_unverified_name(self) -> bool:
        """Whether a forge's polled actor is no account. A watched clone or an older poller names a commit's author."""
        is_polled = self.is_packed_by_poller and not self.requester and self.host_type in DIALECTS
        return is_polled and bool(self.actor) and not self.actor_id

    @property
    def has_unknown_actor(self) -> bool:
        """Whether the forge did not name the account that caused both the run's event and its commit."""
        return self.actor.lower() == UNKNOWN_USER or bool(self.unconfirmed_actor) or self.has_unverified_name

    def with_actor(self, login: str, id_: str) -> Self:
        return self._replace("actor", login or None)._replace("actor_id", id_ or None)

    def with_requester(self, member: str) -> Self:
        return self._replace("requester", member or None)

    @property
    def has_uncommitted_changes(self) -> bool:
        return _UNCOMMITTED_KEY in self._entries

    def with_uncommitted_changes(self) -> Self:
        return self._replace(_UNCOMMITTED_KEY, "true")

    @property
    def is_debug(self) -> bool:
        """Whether the restrictions of a debug run apply. They do even if the length of the pause is malformed."""
        return _PAUSE_KEY in self._entries

    @property
    def pause_s(self) -> int:
        """For a debug run, how long a failed job stays paused. Otherwise 0."""
        text = self._entries.get(_PAUSE_KEY, "")
        return min(int(text), PAUSE_S_MAX) if text.isdecimal() and len(text) <= _PAUSE_CHARS_MAX else 0

    def with_pause(self, pause_s: int) -> Self:
        """Return the metadata of a run whose failed jobs pause for `pause_s` seconds, or of a normal run if it is 0.

        A debug run is not a run of the commit that a poller fetched, because its user can change any file.
        """
        if not pause_s:
            return self._replace(_PAUSE_KEY, None)
        return self.without_fetch()._replace(_PAUSE_KEY, str(pause_s))

    @property
    def host_type(self) -> str:
        """The kind of server from which a poller fetched the commit, or an empty string."""
        provenance = self.provenance
        return provenance.host_type if provenance else ""

    @property
    def is_shadow(self) -> bool:
        """Whether the forge's own Actions run the same commit, so that this run must have no effects."""
        provenance = self.provenance
        return provenance is not None and provenance.is_shadow

    @property
    def is_trial(self) -> bool:
        """Whether the run is not a result of its commit. Every debug run and shadow run is a trial run."""
        return self.has_uncommitted_changes or self.is_debug or self.is_shadow
