# Demonstrates a list, a map step over its items, a conditional branch and an output. Needs no network access.
coterie: 1
name: Words
inputs:
  words: {default: "one two three", description: "Space-separated words to convert to uppercase"}

steps:
  list:
    type: shell
    run: |
      printf '%s' "$WORDS" | tr -s ' ' '\n' | awk '{ printf "%s\"%s\"", (NR == 1 ? "[" : ","), $0 } END { print "]" }'
    env: {WORDS: "${{ inputs.words }}"}
    result: json

  shout:
    type: map
    needs: list
    items: ${{ steps.list.result }}
    max_parallel: 2
    step:
      type: shell
      run: tr a-z A-Z
      stdin: ${{ item }}
      retry: 2

  size:
    type: conditional
    needs: shout
    branches:
      - {name: many, if: "steps.shout.result[2] != null", then: [loud]}
      - {name: few, then: [quiet]}

  loud: {type: process, expression: "format('{0}!', join(steps.shout.result, '! '))", needs: shout}
  quiet: {type: process, expression: "join(steps.shout.result, ', ')", needs: shout}

  said:
    type: output
    needs: [loud, quiet]
    merge: any
    values: {said: "${{ steps.loud.result || steps.quiet.result }}"}
