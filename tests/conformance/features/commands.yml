# Workflow commands: masks, groups, errors with file and line, stop-commands.
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    steps:
      - run: |
          echo '::add-mask::hush-hush'
          echo 'hush-hush'; printf hush-hush | base64
          echo '::error file=a.txt,line=1::wrong'
          echo '::stop-commands::x'; echo '::add-mask::visible'; echo '::x::'; echo 'visible'
