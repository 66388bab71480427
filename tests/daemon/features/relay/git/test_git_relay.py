"""Real git pushes through a job's gateway into a bare repository."""

import pytest

from coterie.features.relay.git.git_protocol import RefUpdate
from support.git_repository import WorkTree
from support.relay_harness import WORKFLOW, open_relayed_job

pytestmark = pytest.mark.slow

WRITE = {"contents": "write"}
COMMIT = "echo $RANDOM >> data && git add -A && git commit -qm data"
EDIT_WORKFLOW = "echo '# x' >> .github/workflows/ci.yml && git commit -qam edit"


@pytest.fixture
def bare(tmp_path):
    work = WorkTree.create(tmp_path / "source")
    work.commit({".github/workflows/ci.yml": "# old\n"})
    work.commit({".github/workflows/ci.yml": WORKFLOW})
    work.git("clone", "--quiet", "--bare", ".", str(tmp_path / "app.git"))
    return WorkTree(tmp_path / "app.git")


@pytest.mark.parametrize("scheme", ["", "file://"], ids=["directory", "other remote"])
async def test_a_push_arrives_and_is_recorded_as_the_jobs(tmp_path, bare, scheme):
    before = bare.git("rev-parse", "main")
    async with open_relayed_job(tmp_path, f"{scheme}{bare.directory}", WRITE) as job:
        large_commit = f"head -c 2000000 /dev/urandom > large && {COMMIT}"  # git sends it in chunks
        result = await job.run_in_checkout(f"{large_commit} && git tag -am v1 v1 && git push origin main v1")
    assert result.returncode == 0, result.stdout
    after = bare.git("rev-parse", "main")
    assert job.pushes == [RefUpdate("refs/heads/main", before, after), RefUpdate("refs/tags/v1", "", after)]


@pytest.mark.parametrize(
    ("script", "message"),
    [
        (f"{EDIT_WORKFLOW} && git push", "cannot change workflow files"),
        (f"{EDIT_WORKFLOW} && git revert --no-edit HEAD && git push origin HEAD:other", "cannot change workflow files"),
        ("git fetch -q --unshallow && git push -f origin HEAD~:main", "cannot change workflow files"),
        ("git mv .github .gitea && git commit -qm move && git push origin HEAD:other", "cannot change workflow files"),
        ("git rm -qr .github && git commit -qm none && git push origin HEAD:other", "cannot change workflow files"),
        ("git push origin $(seq -f HEAD:refs/heads/b%g 101)", "at most 100 refs in one push"),
        (f"git checkout -q --orphan a && {EDIT_WORKFLOW} && git push origin a", "cannot change workflow files"),
        ("git push origin :main", "cannot delete the default branch"),
        (f"{COMMIT} && git push origin HEAD:refs/replace/$(git rev-parse HEAD~)", "only branches, tags and notes"),
        ("git push origin HEAD:refs/heads/refs/pull/1/head", "name starts with refs/"),
        ("git push origin HEAD:refs/tags/refs/heads/main", "name starts with refs/"),
    ],
)
async def test_a_forbidden_push_changes_nothing(tmp_path, bare, script, message):
    refs = bare.git("for-each-ref")
    async with open_relayed_job(tmp_path, str(bare.directory), WRITE) as job:
        result = await job.run_in_checkout(script)
    assert message in result.stdout
    assert (result.returncode, bare.git("for-each-ref"), job.pushes) == (1, refs, [])


async def test_branches_that_add_no_workflow_version_can_be_pushed_and_deleted(tmp_path, bare):
    script = f"""
        git fetch -q --unshallow && git checkout -q -b backport HEAD~ && {COMMIT} && git push origin backport
        git checkout -q --orphan pages && git rm -qrf . && {COMMIT} && git push origin pages :backport
    """
    async with open_relayed_job(tmp_path, str(bare.directory), WRITE) as job:
        result = await job.run_in_checkout(script)
    assert bare.git("branch", "--format=%(refname:short)").split() == ["main", "pages"], result.stdout


@pytest.mark.parametrize("branch", ["main", "data"])
async def test_a_history_can_be_squashed(tmp_path, bare, branch):
    script = f"git checkout -q --orphan squashed && {COMMIT} && git push -f origin HEAD:{branch}"
    async with open_relayed_job(tmp_path, str(bare.directory), WRITE) as job:
        result = await job.run_in_checkout(script)
    assert result.returncode == 0, result.stdout
    assert bare.git("rev-list", "--count", branch) == "1"


async def test_a_malformed_tree_of_a_fork_cannot_hide_a_workflow(tmp_path, bare):
    script = f"""
        export GIT_DIR={bare.directory}
        evil=$(printf '100644 blob %s\\tfork.yml' $(echo 'on: push' | git hash-object -w --stdin) | git mktree)
        twice=$( (git ls-tree main:.github; printf '040000 tree %s\\tworkflows' $evil) | git mktree)
        root=$(printf '040000 tree %s\\t.github' $twice | git mktree)
        git update-ref refs/pull/1/head $(git commit-tree -p main -m fork $root)
        unset GIT_DIR
        git fetch -q origin refs/pull/1/head && git push origin FETCH_HEAD:main
    """
    async with open_relayed_job(tmp_path, str(bare.directory), WRITE) as job:
        assert "cannot change workflow files" in (await job.run_in_checkout(script)).stdout


async def test_dependabots_job_pushes_only_to_dependabots_branches(tmp_path, bare):
    refs = ("heads/main", "heads/new", "tags/v1", "notes/commits", "heads/dependabot/pip/trio")
    script = f"{COMMIT}; for ref in {' '.join(refs)}; do git push origin HEAD:refs/$ref || true; done"
    async with open_relayed_job(tmp_path, str(bare.directory), WRITE, is_dependabot=True) as job:
        result = await job.run_in_checkout(script)
    assert result.stdout.count("can change only Dependabot's branches") == 4
    assert [push.ref for push in job.pushes] == ["refs/heads/dependabot/pip/trio"]


async def test_the_token_is_required_read_only_by_default_and_expires(tmp_path, bare):
    async with open_relayed_job(tmp_path, str(bare.directory), {"contents": "read"}) as job:
        assert "lacks the permission `contents: write`" in (await job.run_in_checkout(f"{COMMIT}; git push")).stdout
        assert (await job.run('git ls-remote "$COTERIE_REMOTE"')).returncode == 128
        job.is_active = False
        assert "token has expired" in (await job.run_in_checkout("true")).stdout


async def test_the_hooks_of_a_directory_can_reject_a_push(tmp_path, bare):
    bare.write({"hooks/pre-receive": "#!/bin/sh\necho main is frozen; exit 1\n"})
    (bare.directory / "hooks/pre-receive").chmod(0o755)
    async with open_relayed_job(tmp_path, str(bare.directory), WRITE) as job:
        assert "main is frozen" in (await job.run_in_checkout(f"{COMMIT}; git push")).stdout


@pytest.mark.parametrize(
    ("hook", "withdrawn"),
    [("", ["refs/heads/main"]), ('git update-ref "$1" "$3";', [])],
    ids=["rejected", "lost to an identical push"],
)
async def test_the_record_of_a_rejected_update_is_withdrawn(tmp_path, bare, hook, withdrawn):
    bare.write({"hooks/update": f'#!/bin/sh\n[ "$1" = refs/heads/other ] || {{ {hook} echo frozen; exit 1; }}\n'})
    (bare.directory / "hooks/update").chmod(0o755)
    async with open_relayed_job(tmp_path, str(bare.directory), WRITE) as job:
        assert "frozen" in (await job.run_in_checkout(f"{COMMIT}; git push origin main main:other")).stdout
    assert [update.ref for update in job.withdrawn] == withdrawn
