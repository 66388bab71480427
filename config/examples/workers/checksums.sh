#!/usr/bin/env bash
# Computes checksums for tasks with the tag `files`. The input of each task is a path that this machine can read.
#   coterie task submit --name checksum --tag files --input '"/etc/hostname"' --wait
while task=$(coterie task next --wait --tag files); do
  read -r id path <<< "$task"
  if sum=$(sha256sum -- "$(jq -r . <<< "$path")"); then
    coterie task complete "$id" --output "\"${sum%% *}\""
  else
    coterie task fail "$id" --reason "sha256sum cannot read it"
  fi
done
