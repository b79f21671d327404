#!/usr/bin/env bash
# Tests locks against a real Ceph cluster and its S3 gateway: tests/interop/ceph.sh LEASELOCK
#
# The cluster runs on the loopback interface, with one monitor and one in-memory disk. Requires Debian or a derivative,
# and root, because the script installs radosgw, ceph-mon and ceph-osd if they're missing.
set -euo pipefail

leaselock=$(realpath "$1")
if ! command -v radosgw ceph-mon ceph-osd >/dev/null; then
    apt-get update -qq
    apt-get install -y -qq --no-install-recommends radosgw ceph-mon ceph-osd >/dev/null
fi

work=$(mktemp -d)
daemons=()
end() {
    [[ ${#daemons[@]} == 0 ]] || kill "${daemons[@]}" 2>/dev/null || true
    wait
    rm -rf "$work"
}
trap end EXIT
read -r monitor gateway < <(python3 -c '
import socket
sockets = [socket.socket() for _ in range(2)]
for each in sockets:
    each.bind(("127.0.0.1", 0))
print(*(each.getsockname()[1] for each in sockets))')

# The gateway requires cephx authentication, so the daemons need keys.
cluster=$(cat /proc/sys/kernel/random/uuid)
disk=$(cat /proc/sys/kernel/random/uuid)
keys=$work/keyring
mkdir "$work"/{mon,osd,rgw,run}
cat >"$work/ceph.conf" <<CONF
[global]
fsid = $cluster
mon host = [v2:127.0.0.1:$monitor]
public addr = 127.0.0.1
cluster addr = 127.0.0.1
keyring = $keys
run dir = $work/run
admin socket = $work/run/\$name.asok
pid file =
log file = $work/run/\$name.log
osd pool default size = 1
osd pool default pg num = 4
osd pool default pg autoscale mode = off
osd crush chooseleaf type = 0
mon allow pool size one = true
mon data avail crit = 1
[mon.a]
mon data = $work/mon
[osd.0]
osd data = $work/osd
osd objectstore = memstore
memstore device bytes = 536870912
CONF
conf=(-c "$work/ceph.conf")
start() {
    "$@" >>"$work/log" 2>&1 &
    daemons+=($!)
}
{
    ceph-authtool -C "$keys" --gen-key -n mon. --cap mon 'allow *'
    ceph-authtool "$keys" --gen-key -n client.admin --cap mon 'allow *' --cap osd 'allow *' --cap mgr 'allow *'
    ceph-authtool "$keys" --gen-key -n osd.0 --cap mon 'allow profile osd' --cap osd 'allow *'
    monmaptool --create --addv a "[v2:127.0.0.1:$monitor]" --fsid "$cluster" "$work/monmap"
    ceph-mon "${conf[@]}" --mkfs -i a --monmap "$work/monmap" --keyring "$keys"
    start ceph-mon "${conf[@]}" -f -i a
    timeout 60 ceph "${conf[@]}" osd new "$disk" 0
    ceph-osd "${conf[@]}" -i 0 --mkfs --osd-uuid "$disk"
    start ceph-osd "${conf[@]}" -f -i 0
    start radosgw "${conf[@]}" -f -n client.admin --rgw-data="$work/rgw" \
        --rgw-frontends="beast endpoint=127.0.0.1:$gateway"
    timeout 120 bash -c "until curl -so /dev/null 127.0.0.1:$gateway; do sleep 0.2; done"
    radosgw-admin "${conf[@]}" user create --uid=lock --display-name=lock --access-key=key --secret-key=secret
} >>"$work/log" 2>&1 || { tail -20 "$work/log" >&2; echo "tests/interop/ceph.sh: the cluster did not start" >&2; exit 1; }

s3() {
    curl -sSf --aws-sigv4 aws:amz:us-east-1:s3 --user key:secret -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
        -X PUT "http://127.0.0.1:$gateway/$1" "${@:2}"
}
s3 locks
s3 versions
s3 'versions?versioning=' -d '<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>'
export AWS_ACCESS_KEY_ID=key AWS_SECRET_ACCESS_KEY=secret
url_of() { # bucket
    echo "s3://$1?aws_endpoint=http://127.0.0.1:$gateway&aws_region=us-east-1&aws_allow_http=true"
}

ceph-mon --version
"$leaselock" --store "$(url_of locks)" doctor
# This fails unless leaselock can distinguish Ceph's 404 from a proxy's.
"$leaselock" --store "$(url_of locks)" show never-used

echo 0 >"$work/counter"
loops=()
for _ in 1 2 3 4 5 6 7 8; do
    for _ in 1 2 3 4; do
        # shellcheck disable=SC2016 # The inner shell expands the variables.
        "$leaselock" -q --store "$(url_of locks)" run counter -- \
            sh -c 'n=$(cat "$1"); sleep 0.02; echo $((n + 1)) >"$1"' - "$work/counter"
    done &
    loops+=($!)
done
for loop in "${loops[@]}"; do wait "$loop"; done
[[ $(cat "$work/counter") == 32 ]] || { echo "the counter is $(cat "$work/counter") after 32 increments"; exit 1; }
echo "none of 32 increments is lost"

code=0
"$leaselock" -q --store "$(url_of versions)" run x -- true 2>"$work/output" || code=$?
if [[ $code != 78 ]] || ! grep -q 'because of versioning' "$work/output"; then
    echo "a bucket with versions: exit code $code, not 78:" && cat "$work/output" && exit 1
fi
echo "a bucket with versions: refused"
