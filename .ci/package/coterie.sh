#!/bin/sh
'''exec' "$(dirname "$(readlink -f "$0")")/../python/bin/python3.11" -I "$0" "$@"
' '''
# The shell runs the bundled Python, located relative to this file. Python parses the lines above as a string.
from coterie.cli.main import main

main()
