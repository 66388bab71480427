"""The files and images that steps declare in GITHUB_ARTIFACTS."""

import hashlib
import json

import pytest

from support.runner_harness import RunnerHarness

DIGEST = "sha256:" + "a" * 64


async def test_later_steps_see_the_declared_subjects(tmp_path):
    harness = RunnerHarness(tmp_path)
    steps = f"""
- run: mkdir dist; printf hello > dist/app; printf '# built\\ndist/app\\r\\noci://it@{DIGEST}' >> "$GITHUB_ARTIFACTS"
- run: cat "$GITHUB_ARTIFACTS_LIST"
"""
    assert (await harness.run_steps(steps)).status == "success", harness.log.text
    [listed] = (json.loads(line) for line in harness.log.lines if line.startswith("{"))
    assert listed["subjects"] == [
        {"name": "app", "digest": f"sha256:{hashlib.sha256(b'hello').hexdigest()}", "kind": "file"},
        {"name": "it", "digest": DIGEST, "kind": "oci"},
    ]


@pytest.mark.parametrize("name", ["missing", "link", "pipe", "{secret}"])
async def test_only_the_jobs_own_files_are_hashed(tmp_path, name):
    (secret := tmp_path / "secret").write_text("x")
    script = f'ln -s {secret} link; mkfifo pipe; echo {name.format(secret=secret)} >> "$GITHUB_ARTIFACTS"'
    result = await RunnerHarness(tmp_path).run_steps(f"- run: {script}")
    assert "is not a file in the job's directories" in result.reason
