"""How GitHub, Gitea and Forgejo differ. Other code asks a forge's dialect, and never compares its kind.

`GitHub` and `Gitea` have the same attributes, and each is explained in the forge where it takes extra work. `Dialect`
is their union, so mypy rejects the use of an attribute that one of them lacks.
"""

from collections.abc import Mapping
from typing import Final, Literal

ForgeKind = Literal["github", "gitea", "forgejo"]


class GitHub:
    """github.com, GitHub Enterprise Cloud and GitHub Enterprise Server."""

    # Credentials
    authorization_scheme = "Bearer"
    git_credentials = "x-access-token:{token}"
    token_variables: tuple[str, ...] = ("GH_TOKEN", "GITHUB_TOKEN")
    self_hosted_token_variables: tuple[str, ...] = ("GH_ENTERPRISE_TOKEN", "GITHUB_ENTERPRISE_TOKEN")
    has_apps = True
    has_gh_login = True  # `gh auth token` can supply a token
    has_fine_grained_tokens = True  # a link can fill in the form for one, and only a write shows what it may do

    # URLs and the API
    file_route, pull_request_route, uploads_route = "blob", "pull", "uploads"
    download_domains: tuple[str, ...] = ("githubusercontent.com",)
    api_headers: Mapping[str, str] = {"X-GitHub-Api-Version": "2022-11-28"}
    page_size_parameter, page_items = "per_page", 100
    recently_updated_first: Mapping[str, str] = {"sort": "updated", "direction": "desc"}
    has_reliable_page_links = True
    has_rate_limits = True
    limits_anonymous_reads = True  # to 60 requests per hour
    has_graphql = True
    has_raw_blobs = True
    has_commit_comments = True
    hides_status_denials = True  # behind a 404
    needs_repository_search = False
    needs_lookup_by_id = False

    # Workflows
    workflow_dirs: tuple[str, ...] = (".github/workflows",)
    token_aliases: tuple[str, ...] = ()
    job_variables: Mapping[str, str] = {}
    qualifies_check_names = False
    sorts_matrix_values = False
    shares_private_actions = True
    has_actions_settings = True  # a repository's environments, default permissions and switch for Actions
    has_workflow_states = True
    paginates_workflows = True
    lists_runs_by_workflow = True
    filters_runs_by_actor_and_date = True
    runs_overdue_schedules = False

    # Events
    has_ref_activity = True  # a log of each branch's updates, as opposed to one feed for the whole repository
    has_owner_feeds = False
    logs_tag_pushes = False
    has_timeline_pushes = False  # a pull request's timeline says who added each head
    has_merge_refs = True  # an open pull request has a merge commit
    moves_closed_heads = False

    # People
    hides_permissions = False
    has_unit_teams = False
    marks_bots = True
    may_hide_own_login = False

    # What the relay must guard against
    has_rulesets = True
    ties_releases_to_tags = False
    reuses_deleted_releases = False
    detects_manual_merges = False
    keeps_auto_merge = False
    has_reopening_keywords = False
    hides_issue_rights = False
    misreads_whitespace_in_refs = False
    shares_lfs_objects = False
    searches_issue_lists = False

    # What the relay adapts for actions that expect GitHub
    filters_pulls_by_head = True
    has_pull_lookup = False
    has_assignee_routes = True
    nests_release_assets = False

    # Self-hosted runners
    has_scale_sets = True  # a message queue, as opposed to a list of jobs to poll
    has_runner_groups = True
    has_personal_runners = False
    has_runner_jobs_route = False
    registers_runners_by_rest = True
    paginates_runners = True
    has_runner_bundle = True  # a directory with run.sh, as opposed to one of `runner_programs`
    runner_programs: Mapping[str, tuple[str, ...]] = {}


class Gitea:
    # Credentials
    authorization_scheme = "token"
    git_credentials = "{token}:x-oauth-basic"
    token_variables = self_hosted_token_variables = ("GITEA_TOKEN",)
    has_apps = False
    has_gh_login = False
    has_fine_grained_tokens = False

    # URLs and the API
    file_route, pull_request_route, uploads_route = "src/commit", "pulls", "v1"
    download_domains: tuple[str, ...] = ()
    api_headers: Mapping[str, str] = {}
    page_size_parameter, page_items = "limit", 50
    recently_updated_first: Mapping[str, str] = {"sort": "recentupdate"}
    has_reliable_page_links = False  # some lists have only a total count, and links use ROOT_URL, not the URL in use
    has_rate_limits = False
    limits_anonymous_reads = False
    has_graphql = False
    has_raw_blobs = False
    has_commit_comments = False
    hides_status_denials = False
    needs_repository_search = True  # to list an owner's repositories, most recently updated first
    needs_lookup_by_id = True  # if a repository's old name no longer leads to it

    # Workflows
    workflow_dirs: tuple[str, ...] = (".gitea/workflows", ".github/workflows")  # the first one that exists is used
    token_aliases: tuple[str, ...] = ("GITEA_TOKEN",)  # the secrets besides GITHUB_TOKEN that hold a job's token
    job_variables: Mapping[str, str] = {"GITEA_ACTIONS": "true"}
    qualifies_check_names = True  # a check is named "WORKFLOW / JOB (EVENT)" instead of "JOB"
    sorts_matrix_values = True  # a job's name lists all of them, sorted by key and formatted by Go
    shares_private_actions = False
    has_actions_settings = False
    has_workflow_states = True
    paginates_workflows = False
    lists_runs_by_workflow = False
    filters_runs_by_actor_and_date = False  # it ignores the date, and fails for an actor without an account
    runs_overdue_schedules = True  # the next time of a disabled workflow stands still

    # Events
    has_ref_activity = False
    has_owner_feeds = True  # together, they show which repositories have changed
    logs_tag_pushes = True
    has_timeline_pushes = True
    has_merge_refs = False
    moves_closed_heads = True  # a closed pull request reports the current tip of its branch

    # People
    hides_permissions = True  # from all but a repository's administrators, and a team's members from outsiders
    has_unit_teams = True  # a team has an ID instead of a slug, and grants access to each unit, such as the code
    marks_bots = False
    may_hide_own_login = True  # a token may lack the scope to read its user

    # What the relay must guard against
    has_rulesets = False  # branches and tags are protected by patterns
    ties_releases_to_tags = True  # pushing a tag publishes its draft, and deleting it turns its release into one
    reuses_deleted_releases = True  # for any other spelling of their tag
    detects_manual_merges = True  # a pull request may count as merged once its base has all its commits
    keeps_auto_merge = True  # after a push, a change of the base, or closing
    has_reopening_keywords = True
    hides_issue_rights = True  # an issue's author needs none, and a repository's `permissions` omit them
    misreads_whitespace_in_refs = True
    shares_lfs_objects = True  # between repositories
    searches_issue_lists = True

    # What the relay adapts for actions that expect GitHub
    filters_pulls_by_head = False  # and a duplicate pull request is a 409 instead of a 422
    has_pull_lookup = True  # /pulls/BASE/HEAD
    has_assignee_routes = False
    nests_release_assets = True  # the route of an asset includes its release

    # Self-hosted runners
    has_scale_sets = False
    has_runner_groups = False
    has_personal_runners = True
    has_runner_jobs_route = False
    registers_runners_by_rest = False  # it takes a registration token and the runners' own protocol
    paginates_runners = False
    has_runner_bundle = False
    runner_programs: Mapping[str, tuple[str, ...]] = {"gitea-runner": ("daemon",), "act_runner": ("daemon",)}
    """The arguments with which each program runs a single job. For Gitea, the registration selects that mode."""


class Forgejo(Gitea):
    """A fork of Gitea. A server that shows its version only to signed-in users is detected as Gitea."""

    token_variables = self_hosted_token_variables = ("FORGEJO_TOKEN",)
    workflow_dirs = (".forgejo/workflows", *Gitea.workflow_dirs)
    token_aliases = ("FORGEJO_TOKEN", *Gitea.token_aliases)
    job_variables: Mapping[str, str] = {"FORGEJO_ACTIONS": "true"}
    has_workflow_states = False  # its API can neither show nor change whether a workflow is enabled
    has_runner_jobs_route = True  # lists the jobs that wait for given labels
    registers_runners_by_rest = True
    paginates_runners = True
    runner_programs: Mapping[str, tuple[str, ...]] = {"forgejo-runner": ("one-job", "--wait")}


Dialect = GitHub | Gitea

DIALECTS: Final[Mapping[str, Dialect]] = {"github": GitHub(), "gitea": Gitea(), "forgejo": Forgejo()}
"""The dialects by kind. The host types `git` and `directory` are not forges, and have none."""
WORKFLOW_DIRS: Final = tuple(dict.fromkeys(name for dialect in DIALECTS.values() for name in dialect.workflow_dirs))
"""The directories in which any forge looks for workflows, starting with GitHub's."""


def get_moved_dialect(host_type: str) -> Dialect:
    """Return the dialect of the forge from which a workflow moves.

    The type comes from another member, and all members must derive the same names, so any other type counts as Gitea.
    """
    return DIALECTS.get(host_type, DIALECTS["gitea"])
