"""A fake of GitHub's runner program. It has the same directory layout, and its run.sh requests a job from the fake."""

import sys
from pathlib import Path

RUN_SCRIPT = """#!{python}
import base64, json, os, sys, time, urllib.request

print("runner root:", os.getcwd(), flush=True)
assert sorted(os.listdir(".")) == ["bin", "externals", "run.sh", "settings.json"], os.listdir(".")
assert os.path.exists("bin/Runner.Listener") and os.path.exists("externals/node") and len(sys.argv) == 1
assert not [name for name in os.environ if name.startswith(("GITHUB_", "COTERIE_RUNNER"))]
settings = json.load(open("settings.json"))
config = json.loads(base64.b64decode(os.environ["ACTIONS_RUNNER_INPUT_JITCONFIG"]))
open("bin/written-by-the-job", "w").close()

def post(path, body=None):
    request = urllib.request.Request(config["url"] + "/runner/" + config["name"] + path, json.dumps(body).encode())
    return json.load(urllib.request.urlopen(request))

if settings["code"]:
    sys.exit(settings["code"])
job = post("/take")["job"]
if job is None:
    sys.exit("no job came")
print("Running job:", job, flush=True)
time.sleep(settings["job_s"])
post("/done", {{"job": job}})
print("Job", job, "completed with result: Succeeded", flush=True)
"""


def install_fake_runner(directory: Path, code: int = 0, job_s: float = 0.0) -> Path:
    """Write the program to `directory`. It exits immediately with a nonzero `code`, or runs one job for `job_s`."""
    for name in ("bin", "externals"):
        (directory / name).mkdir(parents=True)
    (directory / "bin" / "Runner.Listener").touch()
    (directory / "externals" / "node").touch()
    (directory / ".credentials").write_text("of a runner that the owner configured here")
    (directory / "settings.json").write_text(f'{{"code": {code}, "job_s": {job_s}}}')
    (directory / "run.sh").write_text(RUN_SCRIPT.format(python=sys.executable))
    (directory / "run.sh").chmod(0o755)
    return directory
