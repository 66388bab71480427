# A problem matcher turns compiler output into an error annotation with file and line.
# shows: "file": "matcher.json", "line": 1
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    steps:
      - run: |
          cat >matcher.json <<'END'
          {"problemMatcher": [{"owner": "cc", "pattern": [{"regexp": "^(.+):(\\d+): error: (.*)$", "file": 1, "line": 2, "message": 3}]}]}
          END
          echo "::add-matcher::matcher.json"; echo "matcher.json:1: error: no semicolon"
