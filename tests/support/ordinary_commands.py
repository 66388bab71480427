"""Small projects, and the commands that people run in them, for the differential test of `coterie exec`."""

import json
import shlex
import sys
from dataclasses import dataclass


@dataclass(frozen=True)
class Project:
    files: dict[str, str]
    ignored: str | None = None
    """The words of its `.gitignore`. With None, it is no Git repository."""
    script: str = ""
    """What has happened in it since the commit."""


@dataclass(frozen=True)
class Case:
    """`advice` has exactly the options that Coterie must ask for, in order and without their values."""

    project: Project
    command: str
    """As typed in a shell. Alone, it gets the first of the `items` for `{}`."""
    items: str
    advice: str = ""
    list_advice: str | None = None
    """If it differs."""
    directory: str = "."
    by_products: str = ""
    """Patterns for the names of the files that the user does not want."""
    between: str = ""
    """What the user does between the two runs."""
    code: int = 0
    tools: tuple[str, ...] = ()
    """Those that it needs besides its program."""


_C = {
    "Makefile": (
        "hello: main.o greet.o\n\t$(CC) -o $@ $^\n"
        "build/hello: main.c greet.c\n\tmkdir -p build\n\t$(CC) -o $@ $^\n"
        "check: hello\n\t./hello\n"
        "clean:\n\trm -f hello *.o\n"
        "count:\n\t@wc -l *.c\n"
    ),
    "main.c": "void greet(void);\nint main(void) { greet(); return 0; }\n",
    "greet.c": 'int puts(const char *);\nvoid greet(void) { puts("hello"); }\n',
}
C_GIT = Project(_C, "*.o /hello build/")
C_PLAIN = Project(_C)
C_BUILT = Project(_C, script="make -s")

_PYTHON = {
    "pytest.ini": "[pytest]\naddopts = --disable-plugin-autoload -qq\npythonpath = .\n",
    "shop/__init__.py": "",
    "shop/prices.py": "def total(prices):\n    return sum(prices)\n",
    "tests/test_prices.py": "from shop.prices import total\ndef test_total():\n    assert total([1, 2]) == 3\n",
    "tests/test_files.py": "def test_write(tmp_path):\n    (tmp_path / 'a').write_text('a')\n",
    "report.py": (
        "import logging, sys\nfrom shop.prices import total\n"
        "logging.basicConfig(filename='report.log', level='INFO')\nlogging.info('started')\n"
        "print(total(range(int(sys.argv[1]))))\n"
    ),
    "train.py": (
        "import pathlib, sys\nrun = pathlib.Path('runs', sys.argv[1])\nrun.mkdir(parents=True, exist_ok=True)\n"
        "(run / 'weights.bin').write_text(sys.argv[1])\n"
    ),
    "lookup.py": "import json, sys\nprint(json.load(open('local.json'))[sys.argv[1]])\n",
    "local.json": '{"a": 1, "b": 2}',
}
PYTEST = f"{shlex.quote(sys.executable)} -m pytest"
PYTHON_GIT = Project(_PYTHON, "__pycache__/ *.log runs/ local.json")
PYTHON_PLAIN = Project(_PYTHON)
PYTHON_TESTED = Project(_PYTHON, script=f"{PYTEST} tests/test_files.py")

_NODE = {
    "package.json": json.dumps(
        {"name": "site", "version": "1.0.0", "scripts": {"test": "node test.js", "build": "node build.js index"}}
    ),
    ".npmrc": "update-notifier=false\n",
    "test.js": "require('assert').equal(require('./src/title')('a'), 'A'); console.log('ok')\n",
    "src/title.js": "module.exports = text => text.toUpperCase()\n",
    "build.js": (
        "const fs = require('fs'), page = process.argv[2]\nfs.mkdirSync('dist', {recursive: true})\n"
        "fs.writeFileSync(`dist/${page}.html`, require('./src/title')(page))\n"
    ),
}
NODE = Project(_NODE, "node_modules/ dist/")

_DATA = {
    "README.md": "# Sales\nTODO: describe the colour of each region\n",
    "docs/guide.md": "The colour of a chart\n",
    "docs/two words.md": "TODO: colour\n",
    "data/north.csv": "pear,3\napple,10\npear,3\n",
    "data/south.csv": "fig,7\nplum,1\n",
    "data/a.json": '{"name": "a", "tags": ["x", "y"]}\n',
    "data/b.json": '{"name": "b", "tags": []}\n',
    "logs/mon.log": "GET /\nERROR disk\n",
    "logs/tue.log": "ERROR net\nGET /a\n",
    "out/.gitkeep": "",
    "bin/total.awk": 'BEGIN { FS = "," } { sum += $2 } END { print sum }\n',
    "bin/errors.sh": 'cat logs/*.log | grep -c "$1"\n',
    "fix.patch": "--- a/docs/guide.md\n+++ b/docs/guide.md\n@@ -1 +1 @@\n-The colour of a chart\n+Charts\n",
}
_MAKE_DATA = "mkdir empty; ln -s north.csv data/latest; tar cf docs.tar docs; gzip -nk data/south.csv"
DATA_GIT = Project(_DATA, "*.log *.gz *.db out/* !.gitkeep", _MAKE_DATA)
DATA_PLAIN = Project(_DATA, script=_MAKE_DATA)
EDITED = Project(_DATA, "*.log", "git tag v1; echo more >>README.md; echo new >notes.txt")
VERSIONED = Project({"Makefile": "version:\n\techo version $(shell git tag)\n"}, "", "git tag v1")

_MAKE_DATABASE = "sqlite3 db/shop.db 'pragma journal_mode={}; create table sales(n); insert into sales values (1)'"
DATABASE_GIT = Project({"db/schema.sql": "create table sales(n);\n"}, "*.db", _MAKE_DATABASE.format("delete"))
DATABASE_PLAIN = Project(DATABASE_GIT.files, script=_MAKE_DATABASE.format("wal"))

CSV = "data/north.csv data/south.csv"
JSON = "data/a.json data/b.json"
LOGS = "logs/mon.log logs/tue.log"
TEXTS = "docs/guide.md 'docs/two words.md'"
_EDIT_C = "sed -i s/hello/goodbye/ greet.c"

CASES = {
    "make-reads": Case(C_GIT, "make {}", "count"),
    "make-plain": Case(C_PLAIN, "make {}", "check", "--apply", tools=("cc",)),
    "make-ignored": Case(C_GIT, "make {}", "hello", "--apply --include", tools=("cc",)),
    "make-by-products": Case(C_GIT, "make -s {}", "check", "--discard", by_products="*.o hello", tools=("cc",)),
    "make-directory": Case(C_GIT, "make {}", "build/hello", "--output", between=_EDIT_C, tools=("cc",)),
    "make-after-edit": Case(C_BUILT, "make {}", "check", "--apply", between=_EDIT_C, tools=("cc",)),
    "make-clean": Case(C_BUILT, "make {}", "clean", "--apply", tools=("cc",)),
    "cc-checks": Case(C_GIT, "cc -fsyntax-only -Wall {}", "main.c greet.c"),
    "cc-compiles": Case(C_GIT, "cc -c {}", "main.c greet.c", "--apply --include"),
    "pytest-git": Case(PYTHON_GIT, f"{PYTEST} {{}}", "tests"),
    "pytest-old-cache": Case(PYTHON_TESTED, f"{PYTEST} {{}}", "tests/test_prices.py"),
    "python-logs": Case(PYTHON_GIT, "python3 report.py {}", "3 4", "--discard", by_products="*.log"),
    "python-trains": Case(PYTHON_GIT, "python3 train.py {}", "small large", "--output"),
    "python-reads-ignored": Case(PYTHON_GIT, "python3 lookup.py {}", "a b", "--include"),
    "python-compiles": Case(PYTHON_PLAIN, "python3 -m compileall -q {}", "shop tests"),
    "python-fails": Case(PYTHON_PLAIN, "python3 lookup.py {}", "c", code=1),
    "npm-test": Case(NODE, "npm --silent {}", "test"),
    "npm-build": Case(NODE, "npm --silent run {}", "build", "--output"),
    "node-builds": Case(NODE, "node build.js {}", "index about", "--output"),
    "node-subdirectory": Case(NODE, "node ../build.js {}", "index about", "--output", directory="src"),
    "git-log": Case(EDITED, "git log --format=%s -- {}", "README.md docs", "--apply"),
    "git-diff": Case(EDITED, "git diff {}", "--stat --name-only", "--apply"),
    "git-pipeline": Case(EDITED, """sh -c 'git ls-files "$1" | wc -l' sh {}""", "docs data", "--apply"),
    "git-in-makefile": Case(VERSIONED, "make -s {}", "version", "--apply"),
    "git-own-repository": Case(EDITED, """sh -c 'cd "$(mktemp -d)" && git init -q && git "$1"' sh {}""", "ls-files"),
    "git-without-repository": Case(EDITED, "git diff --no-index --stat README.md {}", "README.md"),
    "tar-lists": Case(DATA_GIT, "tar tf {}", "docs.tar"),
    "tar-creates": Case(
        DATA_GIT, "tar cf out/{}.tar --sort=name --mtime=@0 --owner=0 --group=0 {}", "docs bin", "--output"
    ),
    "tar-extracts": Case(DATA_PLAIN, "tar xf {} -C empty", "docs.tar", "--output"),
    "tar-ignored": Case(DATA_GIT, """sh -c 'tar c "$1" | tar t | sort' sh {}""", "logs/", "--include"),
    "find-names": Case(DATA_PLAIN, """sh -c 'find . -type "$1" | sort' sh {}""", "d l"),
    "find-times": Case(DATA_GIT, "find {} -name 'g*' -mtime +30 -printf '%p %m %T@\\n'", "docs"),
    "find-deletes": Case(DATA_PLAIN, "find . -name {} -delete", "*.log *.gz", "--output", "--apply"),
    "gzip-replaces": Case(DATA_GIT, "gzip -n {}", JSON, "--output", "--apply", between="gunzip data/*.json.gz"),
    "gzip-keeps": Case(DATA_GIT, "gzip -nkf {}", JSON, "--output", "--apply --include"),
    "gzip-logs": Case(
        DATA_GIT, "gzip -nf {}", LOGS, "--include --output", "--include --apply", between="gunzip logs/*.gz"
    ),
    "gzip-prints": Case(DATA_PLAIN, "gzip -nc {}", CSV),
    "zcat-ignored": Case(DATA_GIT, "zcat {}", "data/south.csv.gz", "--include"),
    "zstd-beside": Case(DATA_PLAIN, "zstd -qf {}", LOGS, "--output", "--apply"),
    "zstd-subdirectory": Case(
        DATA_GIT, "zstd -qf {} -o ../out/{}.zst", "a.json b.json", "--apply --include", directory="data"
    ),
    "sqlite-selects": Case(DATABASE_PLAIN, "sqlite3 db/shop.db {}", ".tables 'select * from sales'"),
    "sqlite-ignored": Case(DATABASE_GIT, "sqlite3 db/shop.db {}", ".dump", "--include"),
    "sqlite-inserts": Case(
        DATABASE_GIT,
        "sqlite3 db/shop.db {}",
        "'insert into sales values (2)'",
        "--include --output",
        "--include --apply",
    ),
    "sqlite-creates": Case(
        DATA_GIT,
        "sqlite3 {}.db 'create table if not exists t(n); insert into t values (1)'",
        "a b",
        "--apply --include",
    ),
    "jq-selects": Case(DATA_GIT, "jq -c '{name: .name, count: (.tags | length)}' {}", JSON),
    "jq-rewrites": Case(
        DATA_GIT,
        """sh -c 't=$(mktemp) && jq ".n += 1" "$1" >"$t" && mv "$t" "$1"' sh {}""",
        JSON,
        "--output",
        "--apply",
        tools=("jq",),
    ),
    "sed-edits": Case(DATA_GIT, "sed -i s/colour/color/ {}", TEXTS, "--output", "--apply"),
    "sed-backs-up": Case(DATA_PLAIN, "sed -i.bak s/pear/fig/ {}", "north.csv south.csv", "--apply", directory="data"),
    "sed-finds-nothing": Case(DATA_GIT, "sed -i s/absent/present/ {}", TEXTS),
    "sort-prints": Case(DATA_GIT, "sort -t, -k2n ../{}", CSV, directory="docs"),
    "sort-in-place": Case(DATA_PLAIN, "sort -u -o {} {}", "north.csv south.csv", "--apply", directory="data"),
    "awk-script": Case(DATA_GIT, "awk -f bin/total.awk {}", "data/latest data/south.csv"),
    "awk-splits": Case(DATA_GIT, """awk -F, '{ print $2 > ("out/" $1 ".txt") }' {}""", CSV, "--output"),
    "awk-pattern": Case(DATA_GIT, "awk '/logs/ || /pear/ { n++ } END { print n + 0 }' {}", CSV),
    "perl-edits": Case(DATA_GIT, "perl -pi -e s/TODO/DONE/ {}", "README.md 'docs/two words.md'", "--apply"),
    "grep-recursive": Case(DATA_GIT, """sh -c 'grep -rl "$1" docs data | sort' sh {}""", "colour pear"),
    "grep-ignored": Case(DATA_GIT, "grep -c ERROR {}", LOGS, "--include"),
    "grep-finds-nothing": Case(DATA_GIT, "grep {} README.md", "absent", code=1),
    "script-reads-ignored": Case(DATA_GIT, "sh bin/errors.sh {}", "ERROR GET", "--include"),
    "append": Case(DATA_PLAIN, """sh -c 'echo row >>"out/$1.txt"' sh {}""", "a b", "--output", "--apply"),
    "split": Case(DATA_PLAIN, "split -l1 data/{}.csv out/{}-", "north south", "--output"),
    "copy": Case(DATA_GIT, "cp -r {} backup", "docs", "--apply"),
    "move": Case(DATA_PLAIN, "mv {} empty/", LOGS, "--output", "--apply", between="mv empty/* logs/"),
    "remove": Case(DATA_PLAIN, "rm -rf {}", "logs empty", "--apply"),
    "chmod": Case(DATA_GIT, "chmod +x {}", "bin/errors.sh bin/total.awk", "--output", "--apply"),
    "chmod-directory": Case(DATA_GIT, "chmod 700 {}", "docs bin", "--apply"),
    "link": Case(DATA_GIT, "ln -sf {} docs/index.md", "guide.md", "--apply"),
    "mkdir": Case(DATA_PLAIN, "mkdir -p reports/{}", "2026 2027", "--output"),
    "mkdir-once": Case(
        DATA_PLAIN, """sh -c 'mkdir site && cp "$1" site/' sh {}""", "README.md", "--apply", between="rm -r site"
    ),
    "rebuild-directory": Case(
        NODE, """sh -c 'rm -rf dist && node build.js "$1"' sh {}""", "index", "--output", tools=("node",)
    ),
    "checksum": Case(DATA_GIT, """sh -c 'sha256sum "$1" | tee "$1.sha256"' sh {}""", "README.md docs.tar", "--apply"),
}
