#!/bin/sh
# Runs as root on the minimal system. The packages are in the same directory as this script.
set -eu
cd /trial
export PATH=/usr/sbin:/usr/bin:/sbin:/bin

assert_absent() { ! command -v "$1" >/dev/null || { echo "$1 must not be installed" >&2; exit 1; }; }
assert_absent python3
assert_absent cc
useradd --create-home --shell /bin/bash tester

echo "-- Archive: extract into a home directory, then move"
su - tester -c 'tar -xzf /trial/coterie-*.tar.gz && bash /trial/as_user.sh ~/coterie-*/bin/coterie run'
su - tester -c 'mkdir "a b" && mv coterie-* "a b/c" && bash /trial/as_user.sh "$HOME/a b/c/bin/coterie" run daemon'

echo "-- Debian package: install"
dpkg -i coterie_*.deb
su - tester -c 'rm -rf .local "a b" && bash /trial/as_user.sh coterie run daemon'

echo "-- Debian package: upgrade, remove and purge"
mkdir -p /var/lib/coterie && touch /var/lib/coterie/marker
dpkg -i coterie_*.deb
dpkg --remove coterie
assert_absent coterie
[ -e /var/lib/coterie/marker ] && [ ! -e /usr/lib/coterie ]
dpkg --purge coterie
[ ! -e /var/lib/coterie ]
