# GITHUB_ENV, GITHUB_OUTPUT and GITHUB_PATH apply to subsequent steps; NODE_OPTIONS is rejected.
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    steps:
      - id: s
        run: |
          echo A=1=2 >>$GITHUB_ENV
          printf 'B<<END\nx\nC=y\nEND\n' >>$GITHUB_ENV
          mkdir -p $DIR/bin; printf '#!/bin/sh\necho found' >$DIR/bin/mine; chmod +x $DIR/bin/mine; echo $DIR/bin >>$GITHUB_PATH
          echo o=v >>$GITHUB_OUTPUT
      - run: "[ \"$A,$(echo $B),$C,$(mine),${{ steps.s.outputs.o }}\" = '1=2,x C=y,,found,v' ]"
