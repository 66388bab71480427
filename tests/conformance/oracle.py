"""Runs GitHub's workflow and expression parsers in a subprocess that speaks JSON Lines."""

import json
import subprocess
from collections.abc import Iterator
from typing import Any, Final

import pytest

from support.node_packages import install_node_packages

PACKAGES: Final = ("@actions/expressions@0.3.61", "@actions/workflow-parser@0.3.61")
_SCRIPT: Final = r"""
import {register} from "node:module";
import readline from "node:readline";

// The packages import JSON with a syntax that Node.js no longer supports.
register("data:text/javascript," + encodeURIComponent(`
  import {readFile} from "node:fs/promises";
  export async function load(url, context, next) {
    if (!url.endsWith(".json")) return next(url, context);
    return {format: "module", shortCircuit: true, source: "export default " + await readFile(new URL(url), "utf8")};
  }
`));
const {Evaluator, Lexer, Parser, data} = await import("@actions/expressions");
const {convertWorkflowTemplate, parseWorkflow} = await import("@actions/workflow-parser");

const quiet = {error() {}, info() {}, verbose() {}};

function evaluate({expression, contexts}) {
  const functions = [];
  const context = JSON.parse(JSON.stringify(contexts), data.reviver);
  const tokens = new Lexer(expression).lex().tokens;
  const tree = new Parser(tokens, Object.keys(contexts), functions).parse();
  const value = new Evaluator(tree, context).evaluate();
  return {value: JSON.parse(JSON.stringify(value, data.replacer)), text: value.coerceString()};
}

async function read({text}) {
  const parsed = parseWorkflow({name: "ci.yml", content: text}, quiet);
  if (parsed.value) await convertWorkflowTemplate(parsed.context, parsed.value);
  return {errors: parsed.context.errors.getErrors().map(error => error.message)};
}

for await (const line of readline.createInterface({input: process.stdin})) {
  const request = JSON.parse(line);
  let response;
  try {
    response = "text" in request ? await read(request) : evaluate(request);
  } catch (error) {
    response = {error: error.message};
  }
  process.stdout.write(JSON.stringify(response) + "\n");
}
"""


class Oracle:
    """A Node.js process that runs GitHub's parsers. The caller must close it."""

    def __init__(self) -> None:
        command = ["node", "--input-type=module", "--eval", _SCRIPT]
        packages_dir = install_node_packages(*PACKAGES)
        self._node = subprocess.Popen(
            command, cwd=packages_dir, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def query(self, **request: Any) -> Any:
        """Evaluate an `expression` with its `contexts`, or parse the `text` of a workflow."""
        assert self._node.stdin is not None
        assert self._node.stdout is not None
        self._node.stdin.write(json.dumps(request) + "\n")
        self._node.stdin.flush()
        return json.loads(self._node.stdout.readline())

    def close(self) -> None:
        self._node.communicate(timeout=10)


@pytest.fixture(scope="module")
def oracle() -> Iterator[Oracle]:
    """GitHub's parsers. Skips the test if node or npm is missing.

    The fixture is module-scoped because later tests check for leaked processes.
    """
    instance = Oracle()
    yield instance
    instance.close()
