# A secret is masked in full, line by line, and in base64 form.
# options: --secret KEY=hush-hush-hush
# hides: hush|aHVza
on: push
jobs:
  a: {runs-on: ubuntu-latest, steps: [{run: "echo '${{ secrets.KEY }}'; printf '%s' '${{ secrets.KEY }}' | base64"}]}
