# Reusable workflow that converts one file to an HTML page. `site.yml` calls it.
name: Page
on:
  workflow_call:
    inputs:
      file:
        type: string
        required: true

jobs:
  make:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - id: kept
        uses: actions/cache@v4
        with:
          path: pages
          key: page-${{ inputs.file }}-${{ hashFiles(inputs.file) }}
      - name: Make the page
        if: steps.kept.outputs.cache-hit != 'true'
        shell: python3 {0}
        run: |
          import html, pathlib
          file = pathlib.Path("${{ inputs.file }}")
          pathlib.Path("pages").mkdir(exist_ok=True)
          text = f"<title>{file.name}</title><pre>{html.escape(file.read_text())}</pre>"
          pathlib.Path("pages", f"{file.stem}.html").write_text(text)
      - id: name
        run: echo "name=page-$(basename '${{ inputs.file }}' .yaml)" >> "$GITHUB_OUTPUT"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ steps.name.outputs.name }}
          path: pages
