#!/usr/bin/env bash
# Runs a command in a loopback-only network namespace, with its own MinIO and resolv.conf.
#
# The DNS servers are 127.0.0.2 and 127.0.0.3, and the address of the cloud metadata services is also local. MinIO must
# already be installed, because nothing can be downloaded inside the namespace.
set -euo pipefail
if [[ $1 != --inside ]]; then
    exec unshare --map-root-user --net --mount "$0" --inside "$@"
fi
shift

localstack=$(dirname "$0")/../../localstack
folder=$(mktemp -d)
export LEASELOCK_LOCALSTACK_DIR=$folder
trap '"$localstack/down.sh" >/dev/null; rm -rf "$folder"' EXIT

ip link set lo up
ip address add 169.254.169.254/32 dev lo
printf 'nameserver %s\n' 127.0.0.2 127.0.0.3 >"$folder/resolv.conf"
# Otherwise lookups might go to a service on the host, such as systemd-resolved.
echo 'hosts: files dns' >"$folder/nsswitch.conf"
echo '127.0.0.1 localhost' >"$folder/hosts"
for file in resolv.conf nsswitch.conf hosts; do
    mount --bind "$folder/$file" "/etc/$file"
done

"$localstack/up.sh" minio >/dev/null
eval "$("$localstack/env.sh")"
"$@"
