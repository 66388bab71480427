"""`python -m coterie.actions.runner.job_helpers MODULE[.FUNCTION]`: calls the function (default `run`) and prints JSON.

The arguments are passed as JSON in the environment variable that REQUEST_VARIABLE names, because command lines are
visible to all users. Output before the response goes to the job's log. A UserError becomes `{"failed": …}`.
"""

import gc
import json
import os
import sys
from importlib import import_module

from coterie_protocols.errors import UserError

REQUEST_VARIABLE = "COTERIE_REQUEST"
RESPONSE_PREFIX = "\x1e"
"""The prefix of the response line: the ASCII record separator."""


INTERRUPTED = 130
"""The exit code that shells use for SIGINT."""


def main() -> None:
    """Run the task named on the command line and print its response."""
    module, _, function = sys.argv[1].rpartition(".") if "." in sys.argv[1] else (sys.argv[1], "", "run")
    task = getattr(import_module(f"coterie.actions.runner.job_helpers.{module}"), function)
    try:
        response = task(**json.loads(os.environ.pop(REQUEST_VARIABLE)))
    except UserError as error:
        response = {"failed": error.message}
    except OSError as error:
        response = {"failed": ": ".join(str(part) for part in (error.strerror, error.filename) if part) or str(error)}
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)  # the step was cancelled, so a traceback would be noise
    print(RESPONSE_PREFIX + json.dumps(response), flush=True)
    gc.freeze()  # skips the full collection at interpreter exit


if __name__ == "__main__":
    main()
