# hashFiles returns the hash of the individual file hashes.
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    steps:
      - run: printf one >1.txt; printf two >2.txt
      - run: |
          [ "${{ hashFiles('*.txt') }}" = "$( (sha256sum <1.txt; sha256sum <2.txt) | cut -c-64 | tr -d '\n' | python3 -c 'import sys,hashlib;print(hashlib.sha256(bytes.fromhex(sys.stdin.read())).hexdigest())')" ]
