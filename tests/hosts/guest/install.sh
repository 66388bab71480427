# Runs in a chroot, after the working tree and the files in root/ have been copied.
cd /home/alice/coterie
# Only Ubuntu's kernel has this sysctl, so the test creates an ordinary file to simulate it.
sed -i 's#/proc/sys/kernel/\(apparmor_restrict_unprivileged_userns\)#/etc/\1#' daemon/coterie/system/apparmor.py
chown -R alice: /home/alice

[ ! -e /tmp/host.pem ] || export PIP_CERT=/tmp/host.pem
runuser -u alice -- make install
runuser -u alice -- .venv/bin/python -m compileall -q daemon protocols

# `service install` would take an hour to copy and compile the program in the guest. It keeps a copy whose sources have
# the same times, and mke2fs stores only whole seconds.
.venv/bin/python -B - <<'EOF'
import os
from pathlib import Path
from coterie.app.install.program import copy_program

for path in Path().rglob("*"):
    os.utime(path, (int(path.lstat().st_mtime),) * 2, follow_symlinks=False)
copy_program()
EOF

systemctl enable --quiet mirror
rm -f /tmp/host.pem
echo 'nameserver 10.0.2.3' >/etc/resolv.conf
