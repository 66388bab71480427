"""The parts of a forge's documents that a job may see, in `github.event` and in the relay's answers.

A forge describes accounts and repositories as the owner of the credential sees them. The lists name what is kept, so a
field that a later version of the forge adds stays hidden.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final

RELATED_REPOSITORIES: Final = ("parent", "source", "template_repository")
_ACCOUNT: Final = re.compile(
    r"\w+_url|url|login|username|name|full_name|id|node_id|gravatar_id|type|site_admin|user_view_type|contributions"
)
_TEAM: Final = re.compile("id|name|description|organization")
_REPOSITORY_IDENTITY: Final = re.compile("id|node_id|name|full_name|owner|fork|private|(?:html_|clone_|ssh_)?url")
_REPOSITORY: Final = re.compile(
    rf"{_REPOSITORY_IDENTITY.pattern}|{'|'.join(RELATED_REPOSITORIES)}|\w+_(?:url|at|count|counter)|(?:has|allow)_\w+"
    r"|organization|visibility|internal|description|homepage|website|size|language|licenses?|topics|archived|disabled"
    r"|empty|mirror|template|is_template|forks|open_issues|watchers|default_branch|object_format_name"
    r"|web_commit_signoff_required|delete_branch_on_merge|default_merge_style|use_squash_pr_title_as_default"
    r"|(?:squash_)?merge_commit_(?:title|message)|custom_properties"
)
_SETTINGS: Final = re.compile(r"allow_(?!forking)\w+|\w*merge(?:_\w+)?|use_squash_\w+|custom_properties")
"""The fields of a public repository that not everyone may see."""
_ANY: Final = re.compile("(?!temp_clone_token$).*", re.DOTALL)
_IMPORT_URLS: Final = ("original_url", "mirror_url")
"""They may contain the credentials of an import."""

Fields = Mapping[str, Any]


def select_public_fields(value: object, full_name: str, adapt: Callable[[Fields], Fields] = lambda _: {}) -> Any:
    """Return a document of the repository `full_name` without private details, at any depth.

    `adapt` is called with each original object, and returns fields to add or replace.
    """
    if isinstance(value, list):
        return [select_public_fields(item, full_name, adapt) for item in value]
    if not isinstance(value, Mapping):
        return value
    keys, selected = _get_public_keys(value, full_name), dict[str, Any]()
    for key in filter(keys.fullmatch, value):
        is_hidden = key in _IMPORT_URLS or (key in RELATED_REPOSITORIES and _is_hidden(value[key], full_name))
        selected[key] = None if is_hidden else select_public_fields(value[key], full_name, adapt)
    return selected if keys is _REPOSITORY_IDENTITY else {**selected, **adapt(value)}


def select_anonymous_fields(repository: Fields, full_name: str) -> dict[str, Any]:
    """Return the description of a public repository without what only its collaborators can see."""
    fields = select_public_fields(repository, full_name)
    hidden = (*RELATED_REPOSITORIES, *filter(_SETTINGS.fullmatch, fields))
    return {key: value for key, value in fields.items() if key not in hidden}


def _get_public_keys(value: Fields, full_name: str) -> re.Pattern[str]:
    if "login" in value or {"username", "id"} <= value.keys():  # Gitea's organizations have no `login`
        return _ACCOUNT
    if "units_map" in value:  # Gitea describes the rights of a team whose review is requested
        return _TEAM
    if _is_hidden(value, full_name):  # the head of a pull request, which already shows the name
        return _REPOSITORY_IDENTITY
    return _REPOSITORY if "full_name" in value else _ANY


def _is_hidden(value: object, full_name: str) -> bool:
    """Return whether `value` describes another repository that not everyone can see."""
    if not isinstance(value, Mapping) or not {"private", "full_name"} <= value.keys():
        return False
    owner = value.get("owner")
    is_owner_hidden = isinstance(owner, Mapping) and owner.get("visibility", "public") != "public"
    is_other = str(value["full_name"]).lower() != full_name.lower()
    return is_other and bool(value["private"] or value.get("internal") or is_owner_hidden)
