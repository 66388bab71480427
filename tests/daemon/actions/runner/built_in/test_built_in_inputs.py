"""Checks that the built-in actions implement or report every input of the real actions, and set every output."""

import ast
import inspect
from pathlib import Path

import pytest

from coterie.actions.runner.built_in import cache, load_built_in, tools, upload_artifact
from support.runner_harness import RunnerHarness

INTERFACES = {
    "actions/setup-python": """
        python-version python-version-file cache architecture check-latest token cache-dependency-path
        update-environment allow-prereleases freethreaded pip-version -> python-version cache-hit python-path
    """,
    "actions/setup-node": """
        node-version node-version-file architecture check-latest registry-url scope token cache
        package-manager-cache cache-dependency-path mirror mirror-token -> cache-hit cache-primary-key
        cache-matched-key node-version
    """,
    "actions/setup-go": """
        go-version go-version-file check-latest token cache cache-dependency-path architecture
        go-download-base-url -> go-version cache-hit
    """,
    "actions/setup-java": """
        java-version java-version-file distribution java-package architecture jdk-file jdkFile check-latest
        force-download set-default verify-signature verify-signature-public-key server-id
        server-username-env-var server-username server-password-env-var server-password mvn-server-credentials
        mvn-repositories mvn-repositories-include-central mvn-repositories-prioritize-central settings-path
        overwrite-settings gpg-private-key gpg-passphrase-env-var gpg-passphrase cache cache-jdk
        cache-dependency-path cache-path cache-read-only job-status token mvn-toolchain-id mvn-toolchain-vendor
        show-download-progress problem-matcher -> distribution version path cache-hit cache-primary-key
    """,
    "astral-sh/setup-uv": """
        version version-file python-version activate-environment venv-path no-project working-directory checksum
        github-token enable-cache cache-dependency-glob restore-cache save-cache cache-suffix cache-local-path
        prune-cache cache-python ignore-nothing-to-cache ignore-empty-workdir tool-dir tool-bin-dir
        manifest-file download-from-astral-mirror add-problem-matchers quiet resolution-strategy -> uv-version
        uv-path uvx-path cache-hit cache-key venv python-version python-cache-hit
    """,
    "actions/cache": """
        path key restore-keys upload-chunk-size enableCrossOsArchive fail-on-cache-miss lookup-only save-always
        -> cache-hit
    """,
    "actions/cache/restore": """
        path key restore-keys enableCrossOsArchive fail-on-cache-miss lookup-only -> cache-hit cache-primary-key
        cache-matched-key
    """,
    "actions/cache/save": """
        path key upload-chunk-size enableCrossOsArchive ->
    """,
    "actions/upload-artifact": """
        name path if-no-files-found retention-days compression-level overwrite include-hidden-files archive ->
        artifact-id artifact-url artifact-digest
    """,
    "actions/upload-artifact/merge": """
        name pattern separate-directories retention-days compression-level delete-merged include-hidden-files ->
        artifact-id artifact-url artifact-digest
    """,
    "actions/download-artifact": """
        name artifact-ids path pattern merge-multiple github-token repository run-id skip-decompress
        digest-mismatch -> download-path
    """,
    "actions/checkout": """
        repository ref token ssh-key ssh-known-hosts ssh-strict ssh-user persist-credentials path clean filter
        sparse-checkout sparse-checkout-cone-mode fetch-depth fetch-tags show-progress lfs submodules
        set-safe-directory github-server-url allow-unsafe-pr-checkout -> ref commit
    """,
    "docker/build-push-action": """
        add-hosts allow annotations attests build-args build-contexts builder cache-from cache-to call cgroup-parent
        context file labels load network no-cache no-cache-filters outputs platforms provenance pull push sbom secrets
        secret-envs secret-files shm-size ssh tags target ulimit github-token -> imageid digest metadata
    """,
    "docker/setup-buildx-action": """
        version driver driver-opts buildkitd-flags buildkitd-config buildkitd-config-inline use name endpoint platforms
        append keep-state cache-binary cleanup -> name driver platforms nodes endpoint status flags
    """,
    "docker/setup-qemu-action": """
        image platforms reset cache-image -> platforms
    """,
}
"""The inputs and, after the arrow, the outputs in the `action.yml` of each real action."""


def collect_function_strings(*modules: object) -> set[str]:
    """Return the string literals in the modules' functions. This excludes the declarations of the actions."""
    trees = [ast.parse(Path(vars(module)["__file__"]).read_text()) for module in modules]
    functions = [
        node for tree in trees for node in tree.body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    ]
    return {str(node.value) for function in functions for node in ast.walk(function) if isinstance(node, ast.Constant)}


@pytest.mark.parametrize("key", INTERFACES)
def test_every_input_is_read_or_reported(key: str) -> None:
    action = load_built_in(key, has_own_engine=True)
    assert action is not None
    inputs, outputs = (set(names.split()) for names in INTERFACES[key].split("->"))
    declared = [*action.inputs, *action.unsupported, *action.unneeded]
    assert len(declared) == len(set(declared))
    assert inputs <= set(declared)
    strings = collect_function_strings(inspect.getmodule(action.main), tools, cache, upload_artifact)
    assert {name.lower() for name in (*action.inputs, *outputs)} <= strings


async def test_unused_inputs_are_reported_once(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path)
    await harness.run_steps(
        "- {uses: actions/cache@v4, with: {path: a, key: a, Save-Always: true, upload-chunk-size: 1, colour: red}}"
    )
    for message in (
        "##[warning]Input 'save-always' is not supported: ",
        "Input 'upload-chunk-size' has no effect: ",
        "##[warning]Unexpected input(s) 'colour'",
    ):
        assert harness.log.text.count(message) == 1
