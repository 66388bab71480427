"""Matches names against the patterns in the protection rules of Gitea and Forgejo."""

from typing import Final

import regex

MATCH_S_MAX: Final = 1.0
_GLOB_TOKEN: Final = regex.compile(r"\[(?P<negation>[!^]?)(?P<members>(?:\\.|[^\]\\])+)\]|\*+|\\?.")


def matches_glob(name: str, pattern: str) -> bool:
    return _may_match(name, _translate_glob(pattern))


def matches_tag_pattern(tag: str, pattern: str) -> bool:
    """Match a glob pattern or a /regular expression/, in any case, because all spellings share one release."""
    is_expression = len(pattern) >= 2 and pattern.startswith("/") and pattern.endswith("/")
    expression = pattern[1:-1] if is_expression else _translate_glob(pattern)
    return _may_match(tag, expression) or _may_match(tag, f"(?i){expression}")  # a negated class would match less


def _translate_glob(pattern: str) -> str:
    """Return the regular expression for one of Gitea's patterns. Unlike in a shell, braces need no comma."""
    expression, depth = "", 0
    for match in _GLOB_TOKEN.finditer(pattern):
        token = match[0]
        if match["members"]:
            expression += f"[{'^' if match['negation'] else ''}{match['members']}]"
        elif token == "{" or (depth and token in (",", "}")):
            expression += {"{": "(?:", ",": "|", "}": ")"}[token]
            depth += (token == "{") - (token == "}")
        else:
            expression += {"*": ".*", "?": "."}.get(token[0]) or regex.escape(token[-1])
    return f"^{expression}{')' * depth}$"


def _may_match(name: str, expression: str) -> bool:
    """An expression that cannot be evaluated matches every name, so that its rule is never ignored."""
    try:
        # In Go, classes such as \s and \w cover only ASCII, but \pL covers Unicode.
        return any(regex.search(expression, name, flags, timeout=MATCH_S_MAX) for flags in (regex.ASCII, regex.UNICODE))
    except (regex.error, TimeoutError):
        return True
