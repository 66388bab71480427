"""Removes channel logins from the files in which conda records where its packages came from.

Conda rejects an environment that lacks these files, so the namespace sandbox shows redacted copies instead of hiding
them. This module may only import the standard library; see supervisor.py.
"""

_RECORD_SUFFIXES = (
    *("/conda-meta/history", "/conda-meta/pinned"),
    *("/pkgs/urls", "/pkgs/urls.txt", "/info/repodata_record.json"),
)


def is_conda_record(path: str) -> bool:
    directory, _, name = path.rpartition("/")
    return path.endswith(_RECORD_SUFFIXES) or (directory.endswith("/conda-meta") and name.endswith(".json"))


def remove_logins(content: bytes) -> bytes:
    """Remove `USER:PASSWORD@` and `/t/TOKEN` from URLs, and clear `auth` fields.

    Placeholders that conda and mamba write instead of a login are kept.
    """
    import re  # slow to import, and most sandboxes have nothing to redact

    def redact_url(url: re.Match[bytes]) -> bytes:
        without_user = re.sub(rb"://(?![^/:@]*:\*+@)[^/]*@", b"://", url[0])
        return re.sub(rb"(?<!/)/t/(?!(?:<TOKEN>|\*+)(?:/|$))[^/]+", b"", without_user)

    content = re.sub(rb'"auth":\s*"(?:[^"\\]|\\.)+"', b'"auth": null', content)
    return re.sub(rb'://[^\s"]+', redact_url, content)
