"""Small jobs and their expected behavior on GitHub: step results, printed lines, annotations and job outputs.

Sources: actions/runner, src/Runner.Worker and src/Test/L0/Worker; docs.github.com, "Workflow syntax", "Contexts",
"Workflow commands", "Metadata syntax". The comments name the runner class that defines the behavior.
"""

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class JobCase:
    """A job and its expected results. `steps` is unindented YAML, and `job` has additional keys for the job.

    `results` has one letter per step (Success, Failure, sKipped, Cancelled), or two if outcome and conclusion differ.
    `printed` lists the output lines that start with `> `. `annotations` lists the annotations as `level message`; a
    message that ends with `…` is a prefix. `outputs` has the job's outputs as JSON.
    """

    steps: str
    results: str
    printed: tuple[str, ...] = ()
    annotations: tuple[str, ...] = ()
    job: str = ""
    outputs: str = "{}"


FILES: Final = {
    "ends/action.yml": """
inputs: {code: {default: 0}, old: {deprecationMessage: use code}}
runs: {using: node20, main: main.js}
""",
    "ends/main.js": "process.exit(Number(process.env.INPUT_CODE))",
    "late/action.yml": "runs: {using: node20, pre: main.js, main: main.js, post: main.js, post-if: failure()}",
    "late/main.js": "console.log('> late')",
    "broken/action.yml": """
runs:
  using: composite
  steps:
    - {run: "echo '> one'", shell: bash}
    - {run: "echo '> two'", shell: bash, if: "fromJSON('{')"}
    - {run: "echo '> three'", shell: bash, if: always()}
""",
    "said/action.yml": """
outputs: {all: {value: "${{ toJSON(steps) }}"}}
runs:
  using: composite
  steps:
    - {run: "echo '> ${{ github.action }} [${{ github.action_repository }}]'", shell: bash}
    - {id: none, run: "echo", shell: bash, if: false}
    - {run: "echo '::warning::inner'", shell: bash}
""",
    "inputs/action.yml": """
inputs: {flag: {default: false}, list: {default: "[1, 2]"}, none: {description: x}, ref: {default: "${{ github.job }}"}}
runs:
  using: composite
  steps:
    - {run: "echo '> flag'", shell: bash, if: inputs.flag}
    - {run: "echo '> true'", shell: bash, if: inputs.flag == 'true'}
    - {run: "echo '> ${{ fromJSON(inputs.list)[1] }} ${{ inputs.none == '' }} ${{ inputs.ref }}'", shell: bash}
""",
}

JSON: Final = "${{ fromJSON('{') }}"
BAD_JSON: Final = "error Error parsing JSON when evaluating fromJson"
SET_OUTPUT: Final = "warning The `set-output` command is deprecated and will be disabled soon. Please upgrade…"

CASES: Final = {
    # StepsRunner: continue-on-error does not apply to errors that occur before a step starts.
    "bad-condition": JobCase(
        """
- {id: a, run: "echo '> ran'", if: "fromJSON('{')", continue-on-error: true}
- {run: "echo '> ${{ steps.a.outcome }} ${{ steps.a.conclusion }}'", if: always()}
""",
        "F S",
        ("failure failure",),
        (BAD_JSON,),
    ),
    "bad-env": JobCase(
        f'- {{run: "echo \'> ran\'", env: {{A: "{JSON}"}}, continue-on-error: true}}', "F", annotations=(BAD_JSON,)
    ),
    "bad-script": JobCase(f'- {{run: "echo {JSON}", continue-on-error: true}}', "FS", annotations=(BAD_JSON,)),
    "bad-continue": JobCase(
        f'- {{run: exit 1, continue-on-error: "{JSON}"}}',
        "F",
        annotations=(
            "error Process completed with exit code 1.",
            "error The step failed and an error occurred when attempting to determine whether to continue on error.",
            BAD_JSON,
        ),
    ),
    "no-time-limit": JobCase("- {run: echo '> ran', timeout-minutes: 0}", "S", ("ran",)),
    "bad-time-limit": JobCase(
        f'- {{run: "echo \'> ran\'", timeout-minutes: "{JSON}"}}',
        "S",
        ("ran",),
        ("error An error occurred when attempting to determine the step timeout.", BAD_JSON),
    ),
    "hashed-time-limit": JobCase(
        "- {run: \"echo '> ran'\", timeout-minutes: \"${{ hashFiles('none') == '' && 5 || 1 }}\"}", "S", ("ran",)
    ),
    "text-as-time-limit": JobCase(
        "- {run: \"echo '> ran'\", timeout-minutes: \"${{ format('{0}', 5) }}\"}",
        "S",
        ("ran",),
        ("error An error occurred when attempting to determine the step timeout.", "error timeout-minutes must be…"),
    ),
    "out-of-time": JobCase(
        "- run: sleep 100\n- run: echo '> no'\n- {run: \"echo '> ${{ job.status }}'\", if: cancelled()}",
        "C K S",
        ("cancelled",),
        ("error The operation was canceled.",),
        job="timeout-minutes: 0.01",
    ),
    "conditions": JobCase(
        """
- {id: a, run: "echo no=false >>$GITHUB_OUTPUT", env: {OWN: x}, if: env.OWN == 'x'}
- {run: "echo '> text is true'", if: steps.a.outputs.no}
- {run: "echo '> a format is true'", if: "${{ false }} == 'x'"}
- {run: "echo '> quoted is true'", if: "${{ 'false' }}"}
- {run: "echo no", if: 'false'}
- {run: "echo no", if: 0}
- {run: "echo '> nothing is equal'", if: "steps.nobody.outcome == '' && steps.nobody.outcome == null"}
- {run: exit 1}
- {run: "echo no", if: job.status == 'failure'}
- {run: "echo no", if: "contains('always()', 'always')"}
- {run: "echo '> after'", if: "!success() && job.status == 'failure'"}
""",
        "S S S S K K S F K K S",
        ("text is true", "a format is true", "quoted is true", "nothing is equal", "after"),
        ("error Process completed with exit code 1.",),
    ),
    "environments": JobCase(
        """
- run: |
    echo "> $A $B ${{ env.A }}"
    { echo A=file; echo B=file; echo GITHUB_JOB=file; echo a=small; } >>$GITHUB_ENV
    echo "> $A"
- run: echo "> $A $B $GITHUB_JOB ${{ env.GITHUB_JOB }} $a ${{ env.B }} [$N] [$T] [$S]"
  env: {B: own, N: null, T: 1.10, S: "${{ env.N }}"}
""",
        "S S",
        ("job of environments job", "job", "file own environments file small own [] [1.1] []"),
        job='env: {A: job, B: "of ${{ github.job }}"}',
    ),
    # ActionRunner
    "unexpected-input": JobCase(
        "- {uses: ./ends, with: {speed: 1, old: 2}}",
        "S",
        annotations=(
            "warning Input 'old' has been deprecated with message: use code",
            "warning Unexpected input(s) 'speed', valid inputs are ['code', 'old']",
        ),
    ),
    "unexpected-input-of-checkout": JobCase(
        "- uses: actions/checkout@v5\n  with: {fetch_depth: 0}\n- uses: ./ends",
        "S S",
        annotations=(
            "warning Unexpected input(s) 'fetch_depth', valid inputs are ['repository', 'ref', 'token', 'ssh-key',…",
        ),
    ),
    "exit-code-of-javascript": JobCase("- {uses: ./ends, with: {code: 1}}", "F"),
    "pre-of-a-local-action": JobCase(
        "- uses: ./late\n- run: echo '> between'; exit 1",
        "S F S",
        ("late", "between", "late"),
        (
            "warning `pre` execution is not supported for local action from './late'",
            "error Process completed with exit code 1.",
            "warning `pre` execution is not supported for local action from './late'",
        ),
    ),
    # ScriptHandler
    "own-folder-is-empty": JobCase(
        "- {run: 'echo \"> ${PWD##*/}\"', working-directory: \"${{ '' }}\"}\n- run: 'echo \"> $PWD\"'",
        "S S",
        ("workspace", "/usr"),
        job="defaults: {run: {working-directory: /usr}}",
    ),
    "exit-codes": JobCase(
        """
- {run: exit 3, continue-on-error: true}
- {run: kill -SEGV $$, continue-on-error: true}
- {run: "false | true"}
- {run: "false | true", shell: bash, continue-on-error: true}
- {run: "false; echo no", shell: sh, continue-on-error: true}
- {run: "set +e; false; echo '> on'"}
""",
        "FS FS S FS FS S",
        ("on",),
        tuple(f"error Process completed with exit code {code}." for code in (3, 139, 1, 1)),
    ),
    "variables": JobCase(
        "- {run: 'echo \"> $TMPDIR $TEMP $TMP $GITHUB_JOB $GITHUB_ACTIONS $CI\"', "
        "env: {TMPDIR: /a, TEMP: /b, TMP: /c, GITHUB_JOB: x, GITHUB_ACTIONS: x, CI: x}}",
        "S",
        ("/a /b /c variables true x",),
    ),
    "no-terminal-and-no-input": JobCase(
        "- run: |\n    read -t 5 line || echo '> nothing to read'\n    test -t 0 || test -t 1 || echo '> no terminal'",
        "S",
        ("nothing to read", "no terminal"),
    ),
    "nothing-stays-of-a-shell": JobCase(
        "- run: cd /usr; X=1\n- run: 'echo \"> ${PWD##*/} [$X]\"'", "S S", ("workspace []",)
    ),
    # ActionCommandManager
    "old-commands": JobCase(
        """
- {id: a, run: "echo ::set-output name=x::1; echo ::save-state name=x::1"}
- run: echo "> ${{ steps.a.outputs.x }}"
""",
        "S S",
        ("1",),
        (SET_OUTPUT, SET_OUTPUT.replace("set-output", "save-state")),
    ),
    "nothing-to-say": JobCase("- run: |\n    echo ::error::\n    echo '::warning:: '\n    echo ::debug::x", "S"),
    "commands": JobCase(
        """
- run: |
    echo ::notice::of stderr >&2
    printf '::notice::with CRLF\\r\\n'
    echo "  ::notice::after blanks"
    echo "> ::notice::in the middle"
    echo "so ##[warning]with brackets"
    echo "::Notice::in any case"
    echo "::notice::two%0Alines, 100%25"
    echo "::unknown::command"
""",
        "S",
        ("::notice::in the middle",),
        (
            *("notice of stderr", "notice with CRLF", "notice after blanks", "warning with brackets"),
            *("notice in any case", "notice two\nlines, 100%"),
        ),
    ),
    "failed-command": JobCase(
        "- {run: 'echo ::set-output::x', continue-on-error: true}",
        "FS",
        annotations=(
            SET_OUTPUT,
            "error Unable to process command '::set-output::x' successfully.",
            "error Required field 'name' is missing in ##[set-output] command.",
        ),
    ),
    "stopped-in-one-step": JobCase(
        "- run: echo ::stop-commands::abc; echo ::notice::no\n- run: echo ::notice::hi",
        "S S",
        annotations=("notice hi",),
    ),
    "disabled-command": JobCase(
        "- run: echo '::set-env name=A::b'",
        "F",
        annotations=(
            "error Unable to process command '::set-env name=A::b' successfully.",
            "error The `set-env` command is disabled. Please upgrade to using Environment Files or opt into unsecure "
            "command execution by setting the `ACTIONS_ALLOW_UNSECURE_COMMANDS` environment variable to `true`. For "
            "more information see: https://github.blog/changelog/"
            "2020-10-01-github-actions-deprecating-set-env-and-add-path-commands/",
        ),
    ),
    # FileCommandManager
    "bad-file": JobCase(
        "- {run: 'echo x >>$GITHUB_OUTPUT; echo A=b >>$GITHUB_ENV', continue-on-error: true}\n- run: echo \"> $A\"",
        "FS S",
        ("b",),
        ("error Unable to process file command 'output' successfully.", "error Invalid format 'x'"),
    ),
    "what-stands-before-a-bad-line": JobCase(
        """
- id: a
  run: |
    printf 'x=1\\nbad\\nx=2\\n' >>$GITHUB_OUTPUT
    printf 'A=1\\nB<<E\\nno end\\n' >>$GITHUB_ENV
  continue-on-error: true
- {id: b, run: "printf 'Name=1\\nname=2\\n' >>$GITHUB_OUTPUT"}
- run: echo "> ${{ steps.a.outputs.x }} $A [$B] ${{ steps.b.outputs.NAME }} ${{ join(steps.b.outputs.*) }}"
""",
        "FS S S",
        ("1 1 [] 2 2",),
        (
            "error Unable to process file command 'env' successfully.",
            "error Invalid value. Matching delimiter not found 'E'",
            "error Unable to process file command 'output' successfully.",
            "error Invalid format 'bad'",
        ),
    ),
    "files-of-a-failed-step": JobCase(
        "- {id: a, run: 'echo x=1 >>$GITHUB_OUTPUT; exit 2', continue-on-error: true}\n"
        "- run: echo '> ${{ steps.A.outputs.X }}'",
        "FS S",
        ("1",),
        ("error Process completed with exit code 2.",),
    ),
    "summary-too-large": JobCase(
        "- run: head -c 2M /dev/zero >$GITHUB_STEP_SUMMARY",
        "S",
        annotations=(
            "error $GITHUB_STEP_SUMMARY upload aborted, supports content up to a size of 1024k, got 2048k. For more "
            "information see: https://docs.github.com/actions/using-workflows/"
            "workflow-commands-for-github-actions#adding-a-markdown-summary",
        ),
    ),
    # JobExtension
    "empty-outputs": JobCase(
        "- run: 'true'",
        "S",
        job='outputs: {none: "${{ steps.x.outputs.y }}", some: "${{ job.status }}", object: "${{ github.event }}"}',
        outputs='{"some": "success", "object": "Object"}',
    ),
    # CompositeActionHandler
    "bad-condition-inside": JobCase("- uses: ./broken", "F", ("one",), (BAD_JSON,)),
    "inside": JobCase(
        "- {id: it, uses: ./said}\n- run: echo '> ${{ fromJSON(steps.it.outputs.all).none.outcome }}'",
        "S S",
        ("it []", "skipped"),
        ("warning inner",),
    ),
    "inputs-are-text": JobCase(
        "- uses: ./inputs\n- {uses: ./inputs, with: {flag: true, list: '[3, 4]'}}",
        "S S",
        ("flag", "2 true inputs-are-text", "flag", "true", "4 true inputs-are-text"),
    ),
    # BackgroundStepCoordinator: a step that failed before it was cancelled fails the job after the last step.
    "failed-before-it-was-stopped": JobCase(
        """
- {id: a, run: "touch a; exit 1", background: true}
- {id: b, run: sleep 100, background: true}
- run: while ! test -e a; do sleep 0.05; done; sleep 0.2
- cancel: a
- cancel: b
- run: echo '> ${{ job.status }}'
""",
        "F S S C S S",
        ("success",),
        ("error Process completed with exit code 1.",),
    ),
}
