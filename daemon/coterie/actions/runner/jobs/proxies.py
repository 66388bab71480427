"""The credentials in the proxy variables that jobs inherit."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from fnmatch import fnmatch
from urllib.parse import unquote


def find_proxy_credentials(env: Mapping[str, str]) -> Iterator[str]:
    """Yield the credentials in the proxy variables, as written and as sent to the proxy.

    User name and password are yielded together, because a password such as `proxy` would also mask ordinary output.
    """
    for _, user_info in _list_logins(env):
        yield from (user_info, unquote(user_info)) if ":" in user_info else (f"{user_info}@",)


def withhold_proxy_credentials(
    env: Mapping[str, str], shared: Sequence[str], write: Callable[[str], None]
) -> dict[str, str]:
    """Return the environment without proxy logins, except in the variables that match a pattern in `shared`."""
    changed = {
        name: env[name].replace(f"{user_info}@", "", 1)
        for name, user_info in _list_logins(env)
        if not any(fnmatch(name, pattern) for pattern in shared)
    }
    if changed:
        write(
            "Shadow runs and code from a fork or Dependabot do not get the proxy's credentials. To let them, the "
            f"machine's owner can list {', '.join(changed)} in `job_env`."
        )
    return {**env, **changed}


def _list_logins(env: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield each proxy variable that has a login, with that login. The scheme is optional."""
    for name, url in env.items():
        user_info = (url.partition("://")[2] or url).rpartition("@")[0]
        if user_info and name.lower() in ("http_proxy", "https_proxy", "all_proxy"):
            yield name, user_info
