"""Integration with forges (GitHub, Gitea and Forgejo): rate-limited API clients and discovery of repositories and
workflows.

The modules at the top level of this package depend on neither the peer nor the settings. They treat repository content
as untrusted input and never execute it.
"""
