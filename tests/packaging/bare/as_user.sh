#!/bin/bash
# Runs the first commands of a new user. Usage: as_user.sh COMMAND [run] [daemon]
set -euo pipefail
coterie=$1
shift
"$coterie" --version
rm -rf ~/tree ~/out && mkdir ~/tree && cp /trial/ci.yml ~/tree && cd ~/tree

run() {
    "$coterie" workflow run ci.yml --artifacts ~/out
    grep -q Linux ~/out/machine/machine.txt
}

daemon() {
    mkdir -p ~/.config/coterie
    printf '%s\n' 'listen: [/ip4/127.0.0.1/tcp/0]' 'public_network: false' 'local_discovery: false' \
        'port_mapping: false' >~/.config/coterie/coterie.yaml
    "$coterie" init
    "$coterie" up >~/up.log 2>&1 &
    until "$coterie" status >/dev/null 2>&1; do
        kill -0 $! || { cat ~/up.log; exit 1; }
    done
    "$coterie" workflow submit ci.yml --watch
    "$coterie" down
    wait $!
    rm -rf ~/.local/state/coterie
}

for part in "$@"; do "$part"; done
