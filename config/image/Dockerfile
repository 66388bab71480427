# The image that `coterie image set LABEL` builds: the commonly used commands of GitHub's Ubuntu runners.
# Coterie provides Docker, and setup actions provide other languages and versions.
# It is written for Ubuntu since 22.04 and Debian since 12, but has been built only on Debian.
ARG BASE=docker.io/library/ubuntu:26.04
FROM ${BASE}

RUN export DEBIAN_FRONTEND=noninteractive && apt-get update && apt-get install --yes --no-install-recommends \
        acl autoconf automake bc binutils bison brotli build-essential bzip2 ca-certificates cmake curl bind9-dnsutils \
        dpkg-dev fakeroot file flex gettext-base gh git git-lfs gnupg iproute2 iputils-ping jq less libffi-dev \
        libsqlite3-dev libssl-dev libtool libyaml-dev locales lsb-release lsof lz4 m4 net-tools netcat-openbsd \
        ninja-build openssh-client openssl parallel patch patchelf perl pigz pipx pkg-config \
        postgresql-client procps psmisc python-is-python3 python3 python3-dev python3-pip python3-venv rsync \
        shellcheck sqlite3 time tree tzdata unzip wget xz-utils yamllint zip zlib1g-dev zstd \
        # GitHub's starter workflows use these without a setup action.
        ant cargo clang composer default-jdk-headless maven npm php-cli php-curl php-mbstring php-xml ruby \
    && apt-get satisfy --yes --no-install-recommends "p7zip-full | 7zip" \
    && localedef --inputfile en_US --charmap UTF-8 en_US.UTF-8 \
    && apt-get clean \
    # As on GitHub, servers start when a step installs them. The package lists stay for steps that do not update them.
    && rm -f /usr/sbin/policy-rc.d

ENV DEBIAN_FRONTEND=noninteractive
