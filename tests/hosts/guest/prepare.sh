# Runs in a chroot of the new system. It adds the kernel, the users, and everything that the guest would download.
cd /tmp

# This kernel has NVMe and ext4 built in, so it needs no initramfs.
kernel=$(apt-cache depends linux-image-cloud-amd64 | grep -o 'linux-image-[0-9].*')
apt-get -qq download "$kernel" busybox-static
dpkg -x linux-image-*.deb /
depmod "${kernel#linux-image-}"
ln -s "boot/vmlinuz-${kernel#linux-image-}" /vmlinuz

# The image `busybox:1`, as the files that a registry would serve.
dpkg -x busybox-static_*.deb package
mkdir -p image/{bin,tmp,etc} /srv/mirror/v2/library/busybox/{manifests,blobs}
cp package/usr/bin/busybox image/bin/
for name in $(image/bin/busybox --list | grep -vx busybox); do ln -s busybox "image/bin/$name"; done
describe() { # describe FILE TYPE: stores a blob and prints its descriptor
    local digest
    digest=sha256:$(sha256sum "$1" | cut -d' ' -f1)
    cp "$1" "/srv/mirror/v2/library/busybox/blobs/$digest"
    echo "{\"mediaType\": \"application/vnd.oci.image.$2\", \"digest\": \"$digest\", \"size\": $(stat -c %s "$1")}"
}
tar -C image -cf layer.tar .
cat >config.json <<EOF
{"os": "linux", "architecture": "amd64",
 "config": {"Env": ["PATH=/bin"], "Cmd": ["httpd", "-f", "-p", "80", "-h", "/bin"]},
 "history": [{"created_by": "tar"}],
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -d' ' -f1)"]}}
EOF
cat >/srv/mirror/v2/library/busybox/manifests/1 <<EOF
{"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
 "config": $(describe config.json config.v1+json), "layers": [$(describe layer.tar layer.v1.tar)]}
EOF

# Podman with the packages that it recommends, which include pasta and its AppArmor profile. The hints add the rest.
DEBIAN_FRONTEND=noninteractive apt-get -qq install podman slirp4netns- nftables- >/dev/null
apt-get clean

# The packages that the hints and the workflow install.
mkdir -p /srv/mirror/debian/partial
apt-get -qq install --download-only -o Dir::Cache::Archives=/srv/mirror/debian slirp4netns iptables nftables hello
rm -rf /srv/mirror/debian/{partial,lock} /var/lib/apt/lists/* /etc/apt/sources.list.d/* /tmp/*
chmod -R a+rX /srv/mirror
echo 'deb [trusted=yes] http://127.0.0.1:5000/debian ./' >/etc/apt/sources.list

useradd --create-home --shell /bin/bash --groups sudo alice
useradd --create-home --shell /bin/bash bob
echo '%sudo ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/without-a-password
echo desk >/etc/hostname
printf '127.0.0.1 localhost\n127.0.1.1 desk\n' >/etc/hosts
systemctl enable --quiet systemd-networkd
systemctl mask --quiet apt-daily.timer apt-daily-upgrade.timer {serial-getty@ttyS0,getty@tty1,getty-static}.service
systemctl disable --quiet podman{,-auto-update,-clean-transient,-restart}.service podman{.socket,-auto-update.timer}
