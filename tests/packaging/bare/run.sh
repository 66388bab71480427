#!/usr/bin/env bash
# Tests the output of `make package` on minimal Debian 12 and 13 systems that have no Python, no compiler and only a
# loopback network. Requires root, mmdebstrap and iproute2. To test a single release: `run.sh bookworm`.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
cd "$here/../../.."
[ "$(id -u)" = 0 ] || { echo "This test requires root. Run: sudo make package-test" >&2; exit 1; }

compgen -G 'dist/coterie_*.deb' >/dev/null || { echo "No package was found in dist/. Run: make package" >&2; exit 1; }

work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
for suite in "${@:-bookworm trixie}"; do
    for name in $suite; do
        root=$work/$name
        echo "== Debian $name"
        mmdebstrap --quiet --variant=minbase "$name" "$root"
        mkdir "$root/trial"
        cp "$here/trial.sh" "$here/as_user.sh" "$here/ci.yml" dist/coterie_*.deb dist/coterie-*-linux-*.tar.gz "$root/trial/"
        # The namespaces ensure that the test leaves no mounts, network interfaces or processes behind.
        env -i PATH="$PATH" HOME=/root unshare --net --pid --mount --fork --kill-child sh -euc '
            ip link set lo up
            mount -t proc proc "$1/proc"
            mount -t tmpfs tmpfs "$1/dev/shm"
            exec chroot "$1" /bin/sh /trial/trial.sh' sh "$root"
    done
done
echo "All package tests passed."
