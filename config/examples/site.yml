# Builds a static site with a dynamic matrix, a reusable workflow, caches and artifacts, without contacting GitHub.
# Each file in a list becomes an HTML page, and the pages are combined into one artifact.
#
# Run it locally. A second run restores the pages from the cache:
#   coterie workflow run config/examples/site.yml --artifacts out
# Schedule it for 6:30 every weekday. It runs once for the whole coterie:
#   coterie workflow register config/examples/site.yml
name: Site
on:
  workflow_dispatch:
  schedule:
    - cron: "30 6 * * 1-5"
      timezone: Europe/Berlin

jobs:
  list:
    runs-on: ubuntu-latest
    outputs:
      files: ${{ steps.files.outputs.files }}
    steps:
      - uses: actions/checkout@v4
      - id: files
        shell: python3 {0}
        run: |
          import json, os, pathlib
          files = sorted(map(str, pathlib.Path("config").glob("*.yaml")))
          open(os.environ["GITHUB_OUTPUT"], "a").write(f"files={json.dumps(files)}\n")

  page: # one matrix job for each file that the `list` job found
    needs: list
    strategy:
      matrix:
        file: ${{ fromJSON(needs.list.outputs.files) }}
    uses: ./config/examples/page.yml # on GitHub, both files must be in .github/workflows
    with:
      file: ${{ matrix.file }}

  site:
    needs: page
    runs-on: ubuntu-latest
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: page-*
          path: site
          merge-multiple: true
      - name: Tell what there is
        run: |
          echo "| page | bytes |" >> "$GITHUB_STEP_SUMMARY"
          echo "|---|---|" >> "$GITHUB_STEP_SUMMARY"
          (cd site && wc --bytes *.html) | awk '$2 != "total" {print "| " $2 " | " $1 " |"}' >> "$GITHUB_STEP_SUMMARY"
      - uses: actions/upload-artifact@v4
        with:
          name: site
          path: site
