#!/usr/bin/env bash
# Tests directory stores that are shared between hosts or suffer a power failure: tests/interop/directories.sh LEASELOCK
#
# - To simulate two hosts, we mount one directory twice with sshfs. This needs sshfs, sshd and FUSE.
# - To simulate a power failure, we copy a disk image while a lock is held. This needs loop devices.
#
# Both need root. The script reports every test that it has to skip on this host.
set -euo pipefail

leaselock=$(realpath "$1")
work=$(mktemp -d)
server=
end() {
    for mount in "$work"/mount-*; do
        mountpoint -q "$mount" && umount "$mount"
    done
    mountpoint -q "$work/layers" && umount "$work/layers"
    [[ -z $server ]] || kill "$server" || true
    rm -rf "$work"
}
trap end EXIT
missing() { echo "NOT CHECKED: $1"; }
fail() { echo "$1"; exit 1; }

shares() {
    mkdir "$work"/{real,real/locks,mount-{a,b,c,d}}
    chmod 700 "$work"
    ssh-keygen -q -t ed25519 -N '' -f "$work/host"
    ssh-keygen -q -t ed25519 -N '' -f "$work/user"
    local port
    port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
    mkdir -p /run/sshd
    "$(command -v sshd)" -D -f /dev/null -o ListenAddress=127.0.0.1 -o Port="$port" -o HostKey="$work/host" \
        -o AuthorizedKeysFile="$work/user.pub" -o StrictModes=no -o PidFile=none -o PermitRootLogin=yes \
        -o Subsystem="sftp internal-sftp" 2>"$work/sshd.log" &
    server=$!
    for _ in {1..100}; do
        if (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null; then break; fi
        sleep 0.1
    done
    for mount in a b c d; do
        # Mounts c and d cache negative lookups, as NFS does by default.
        local remembers=0
        [[ $mount == [ab] ]] || remembers=30
        timeout 30 sshfs -p "$port" -o "IdentityFile=$work/user,BatchMode=yes,StrictHostKeyChecking=no" \
            -o "negative_timeout=$remembers" \
            -o UserKnownHostsFile=/dev/null "root@127.0.0.1:$work/real" "$work/mount-$mount" ||
            { missing "two mounts of one directory: sshfs cannot mount it"; return; }
    done

    count "two sshfs mounts" "$work"/mount-{a,a,a,a,b,b,b,b}/locks

    # Delete an object through one mount while the other mount has the object's listing cached.
    "$leaselock" -q --store "file://$work/mount-b/locks" run gone -- true
    "$leaselock" -q --store "file://$work/mount-a/locks" show gone >/dev/null
    rm -r "$work/mount-b/locks/gone.lock#"
    "$leaselock" -q --store "file://$work/mount-a/locks" show gone >/dev/null ||
        fail "two sshfs mounts: an object that is gone cannot be read as absent"

    read_from_both_mounts
    read_a_record_that_returns
    look_for_names_that_were_missing "$work"/mount-{c,d}/locks
    mount_point_of_a_share
    bucket_as_gke_mounts_it "$port"
}

# GKE's mounts have the bare type `fuse`, and the bucket's name as their source.
bucket_as_gke_mounts_it() { # the port of sshd
    local source mount
    mkdir -p "$work"/bucket/{new,used,emptied/.leaselock}
    expect 0 "$work/bucket/used" run --once pay -- true
    for source in shop-lake nas:/srv; do
        mount=$(mktemp -d "$work/mount-XXXX")
        # sshfs would add its name to the type, so we mount for it, as GKE does for gcsfuse.
        exec 9<>/dev/fuse
        mount -i -t fuse -o fd=9,rootmode=40000,user_id=0,group_id=0 "$source" "$mount"
        sshfs -f -p "$1" -o "IdentityFile=$work/user,BatchMode=yes,StrictHostKeyChecking=no" \
            -o UserKnownHostsFile=/dev/null "root@127.0.0.1:$work/bucket" /dev/fd/9 &
        exec 9>&-

        if [[ $source == shop-lake ]]; then
            expect 78 "$mount/new" init
            expect 78 "$mount/new" run x -- true
            expect 78 "$mount/missing?create=true" run x -- true
            expect 0 "$mount/used" run --once pay -- false
            expect 0 "$mount/emptied" run x -- true
        else
            expect 0 "$mount/new" run x -- true
        fi
    done
    echo "a bare FUSE mount that is named like a bucket gets no new store"
}

# Runs leaselock on a directory, and checks its exit code. Leaves its stderr in $work/said.
expect() { # exit code, directory, arguments
    local code=0
    "$leaselock" -q --store "file://$2" "${@:3}" >/dev/null 2>"$work/said" || code=$?
    [[ $code == "$1" ]] || fail "$2: ${*:3} exits with $code instead of $1: $(cat "$work/said")"
}

# A share's mount point must not become a store, because it also exists on a host that failed to mount the share. This
# share isn't empty: it has the store `locks`.
mount_point_of_a_share() {
    ln -s mount-a "$work/link"
    for directory in "$work"/{mount-a,mount-a/,link}; do
        expect 78 "$directory" init
        expect 78 "$directory" run --once pay -- touch "$work/paid"
        grep -qF "file://$work/mount-a/locks" "$work/said" || fail "the refusal names no directory inside the share"
    done
    [[ ! -e $work/paid && $(ls -A "$work/real") == locks ]] || fail "a refused mount point has been used"
    expect 0 "$work/mount-a/new" init
    expect 0 "$work/mount-a/new" run --once pay -- true

    # Make the mount point an existing store, from the server's side. Each part uses a mount with nothing cached.
    expect 0 "$work/real" run --once pay/1 -- true
    rm -rf "$work/real/.leaselock"
    expect 0 "$work/mount-b" run --once pay/1 -- false
    rm -r "$work/real/pay"
    mkdir -p "$work/real/.leaselock"
    expect 0 "$work/mount-c" init
    expect 0 "$work/mount-c" run other -- true
    echo "the mount point of a share is refused, unless it is a store already"
}

# No store may start on the local disk, where /etc/fstab expects a share. This replaces /etc/fstab, so it must run in a
# private mount namespace.
unmounted_share() {
    local share="$work/my share" url=$work/my%20share
    mkdir "$share" "$work"/{old,local,volume}
    ln -s "my share" "$work/listed link"
    expect 0 "$work/old" run --once pay -- true
    printf '%s\r\n' "# nas:/a $work/local nfs" "nas:/b $work/old nfs4 defaults 0 0" "tmpfs $work/volume tmpfs" \
        "//nas/c	$work/listed\\040link/	cifs	noauto" "nas:/d $work/missing nfs" "fs-0123:/ $work/files s3files" \
        "lake $work/lake gcsfuse" >"$work/fstab"
    mount --bind "$work/fstab" /etc/fstab

    expect 78 "$url" run --once pay -- true
    expect 78 "$url" init
    grep -qF "file://$url/locks" "$work/said" || fail "the refusal names no directory inside the unmounted share"
    expect 78 "$url/team/locks" init
    expect 78 "$url/locks?create=true" run --once pay -- true
    for point in missing files lake; do
        expect 78 "$work/$point/locks" init
    done
    [[ -z $(ls -A "$share") && ! -e $work/missing ]] || fail "a directory was created under an unmounted share"
    mkdir "$share/locks"
    expect 78 "$url/locks" run --once pay -- true

    expect 0 "$work/old" run --once pay -- false
    expect 0 "$work/local" run --once pay -- true
    mount -t tmpfs tmpfs "$work/volume"
    expect 0 "$work/volume" run --once pay -- true
    mount -t tmpfs tmpfs "$share"
    expect 0 "$url/locks" init
    echo "no store starts under a share that is not mounted"
}

# Tests negative lookup caching. One host looks up a queue's directory before it exists, and caches the miss. A waiter
# on the other host then acquires the lock through that queue. The first host must not conclude that this holder's
# ticket has ended, or the lock would have two holders.
look_for_names_that_were_missing() { # the same directory as each of two hosts sees it
    local here=$1 there=$2 what="two mounts that remember missing names" code=0
    # shellcheck disable=SC2016 # The inner shell expands the variables.
    local hold=(sh -c 'touch "$1.began"; while [ ! -e "$1.end" ]; do sleep 0.1; done' -)

    # Skip the store check, which is slow enough that a cached miss could expire in the meantime.
    local on_here=("$leaselock" -q --no-check --store "file://$here")
    local on_there=("$leaselock" -q --no-check --store "file://$there")

    mkdir -p "$here/.leaselock/queue"
    "${on_there[@]}" run queued -- true

    timeout 60 "${on_here[@]}" run --fair --ttl 60s queued -- "${hold[@]}" "$work/first" &
    await test -e "$work/first.began"
    # Cache the miss. Listing a queue does the same lookup of its directory.
    [[ ! -e $there/.leaselock/queue/queued.lock ]] || fail "$what: the queue exists too early"
    timeout 60 "${on_here[@]}" run --fair --ttl 60s queued -- "${hold[@]}" "$work/second" &
    local second=$!
    await grep -rqs wanted_since "$here/queued.lock#"
    touch "$work/first.end"
    await test -e "$work/second.began"

    grep -rqs '"ticket"' "$here/queued.lock#" || code=-1
    ((code)) || "${on_there[@]}" run --no-wait queued -- true 2>/dev/null || code=$?
    touch "$work/second.end"
    wait "$second" || true
    [[ $code != -1 ]] || fail "$what: the holder is not under its ticket"
    [[ $code == 75 ]] || fail "$what: a second holder was not told that the lock is busy (exit code $code)"

    "${on_there[@]}" show new >/dev/null
    "${on_here[@]}" run new -- true
    "${on_there[@]}" show --json new | grep '"state": "free"' >/dev/null ||
        fail "$what: a new record is not found"
    echo "$what: the ticket of a holder and a new record are found"
}

await() { # a command to retry until it succeeds
    for _ in {1..300}; do
        if "$@"; then return; fi
        sleep 0.1
    done
    fail "waited in vain for: $*"
}

# A mount point inside a store must be refused. Two stores with a directory in common would share the records in it, but
# not their holders' tickets.
mount_inside_a_store() {
    mkdir -p "$work"/{common,mount-inside}
    mount --bind "$work/common" "$work/mount-inside" || { missing "a mount inside a store: it cannot be made"; return; }
    local code=0
    "$leaselock" -q --store "file://$work" run mount-inside/x -- true 2>"$work/refusal" || code=$?
    umount "$work/mount-inside"
    if [[ $code != 78 ]] || ! grep -q "mount point" "$work/refusal"; then
        fail "a mount inside a store is not refused (exit code $code)"
    fi
    echo "a mount inside a store is refused"
}

# Readers on two hosts interfere with each other when they refresh their listings. If a reader then concludes that a
# record was deleted, a holder loses its lock for no reason. When our code trusted every "not found" from sshfs, 8 of
# these 200 reads failed.
#
# We read the lock left behind by `count`. Its state is "free" if the record is found, and "absent" otherwise.
read_from_both_mounts() {
    local loops=() mount
    for mount in a a b b; do
        for _ in {1..50}; do
            "$leaselock" -q --store "file://$work/mount-$mount/locks" show --json counter
        done >>"$work/reads" &
        loops+=($!)
    done
    wait "${loops[@]}" || true
    local found
    found=$(grep -c '"state": "free"' "$work/reads" || true)
    [[ $found == 200 ]] || fail "two sshfs mounts: only $found of 200 simultaneous reads have found the record"
    echo "two sshfs mounts: all 200 simultaneous reads have found the record"
}

# A reader has cached the listing of a deleted record when another host recreates the record. The reader must see the
# new record, even if a third host interferes with its refresh. We simulate the other two hosts directly on the server,
# which is much faster.
read_a_record_that_returns() {
    python3 - "$leaselock" "$work" <<'END' || fail "two sshfs mounts: not every read has found the record that has returned"
import contextlib, json, subprocess, sys, threading
from pathlib import Path

leaselock, work = sys.argv[1:]
record = Path(work, "real/locks/counter.lock#")
[alive] = record.glob("now.*")
deleted = alive.with_stem("gone")  # A deletion renames now.TAG to gone.TAG.

def refresh_without_pause():
    while True:
        with contextlib.suppress(OSError):
            (record / "look").mkdir()
        with contextlib.suppress(OSError):
            (record / "look").rmdir()

def state():
    show = [leaselock, "-q", "--store", f"file://{work}/mount-a/locks", "show", "--json", "counter"]
    return json.loads(subprocess.check_output(show))["state"]

threading.Thread(target=refresh_without_pause, daemon=True).start()
states = []
for _ in range(30):
    alive.rename(deleted)
    state()  # This fills the cache with the listing of the deleted record.
    deleted.rename(alive)
    states.append(state())
print(f"two sshfs mounts: {states.count('free')} of {len(states)} reads have found a record that has returned")
sys.exit(set(states) != {"free"})
END
}

# Increments a counter under a lock, with one concurrent loop per directory. The counter is on the local disk, so only
# the lock prevents lost increments.
count() { # name, directories
    local what=$1 loops=()
    shift
    echo 0 >"$work/counter"
    for directory; do
        for _ in 1 2 3 4 5 6 7 8; do
            # shellcheck disable=SC2016 # The inner shell expands the variables.
            "$leaselock" -q --store "file://$directory" run --ttl 5s counter -- \
                sh -c 'n=$(cat "$1"); sleep 0.02; echo $((n + 1)) >"$1"' - "$work/counter"
        done &
        loops+=($!)
    done
    # Wait for every loop before failing, or the remaining loops would keep the mounts busy.
    local failed=
    for loop in "${loops[@]}"; do wait "$loop" || failed=1; done
    [[ -z $failed ]] || fail "$what: a run has failed"
    local all=$(($# * 8))
    [[ $(cat "$work/counter") == "$all" ]] ||
        fail "$what: the counter is $(cat "$work/counter") after $all increments"
    echo "$what: none of $all increments is lost"
}

# Uses overlayfs to simulate a container whose image already contains the lock.
layers() {
    mkdir -p "$work"/{mount-layers,image/locks,layers}
    "$leaselock" -q --store "file://$work/image/locks" run counter -- true
    # Use tmpfs, because the disk's file system may itself be an overlay.
    mount -t tmpfs -o size=50M tmpfs "$work/layers"
    mkdir "$work"/layers/{upper,work}
    if mount -t overlay -o "lowerdir=$work/image,upperdir=$work/layers/upper,workdir=$work/layers/work" \
        overlay "$work/mount-layers"; then
        count "overlayfs" "$work"/mount-layers/{locks,locks,locks,locks}
        umount "$work/mount-layers"
    else
        missing "overlayfs: it cannot be mounted"
    fi
    umount "$work/layers"
}

# Checks that every acknowledged lock is still on disk after a power failure.
power() { # file system
    local kind=$1 disk=$work/disk
    mkdir -p "$work"/mount-{before,after}
    truncate -s 400M "$disk"
    "mkfs.$kind" -q "$disk" >/dev/null 2>&1
    mount -o loop "$disk" "$work/mount-before" ||
        { missing "$kind: it cannot be mounted"; return; }
    local options=loop
    # The copy has the same file system UUID as the original, which XFS refuses by default.
    [[ $kind != xfs ]] || options+=,nouuid
    for cut in 1 2 3 4 5 6 7 8 9 10; do
        mkdir -p "$work/mount-before/locks"
        # shellcheck disable=SC2016 # The inner shell expands the variables.
        "$leaselock" -q --store "file://$work/mount-before/locks" run --ttl 10m x -- \
            sh -c 'echo "$LEASELOCK_TOKEN" >"$1/token"; cp --sparse=always "$1/disk" "$1/copy"' - "$work"
        mount -o "$options" "$work/copy" "$work/mount-after"
        found=$("$leaselock" -q --store "file://$work/mount-after/locks" show --json x)
        umount "$work/mount-after"
        [[ $found == *'"state": "held"'* && $found == *"\"token\": $(cat "$work/token"),"* ]] ||
            fail "$kind, power failure $cut: token $(cat "$work/token") was acknowledged, but the disk has: $found"
    done
    umount "$work/mount-before"
    rm "$disk" "$work/copy"
    echo "$kind: the lock and its token survive 10 power failures"
}

# exFAT ignores case, as macOS does by default.
case_insensitive() {
    local store=$work/mount-exfat device
    mkdir "$store"
    truncate -s 64M "$work/exfat"
    mkfs.exfat "$work/exfat" >/dev/null
    device=$(losetup --find --show "$work/exfat")
    mount.exfat-fuse "$device" "$store" &>/dev/null
    # The device stays attached until the file system is unmounted.
    losetup --detach "$device"

    expect 0 "$store" run --once pay/Ab -- true
    expect 0 "$store" run --once PAY/other -- true
    for key in pay/aB Pay/Ab pay/other; do
        expect 64 "$store" run --once "$key" -- true
    done
    [[ $("$leaselock" --store "file://$store" ls --names | LC_ALL=C sort) == $'PAY/other\npay/Ab' ]] ||
        fail "exFAT: the keys are listed in another spelling"

    # A record need not contain its key.
    sed -i '1s/,"key":"[^"]*"//' "$store"/pay/Ab.lock#/v.*
    expect 64 "$store" run --once pay/aB -- true
    expect 0 "$store" run --once pay/Ab -- false
    echo "exFAT: keys that differ in case share no record"
}

if [[ $(id -u) != 0 ]]; then
    missing "shared directories and power failures: they need root"
    exit
fi
if command -v sshfs sshd ssh-keygen >/dev/null && [[ -e /dev/fuse ]]; then
    shares
else
    missing "two mounts of one directory: sshfs, sshd or FUSE is missing"
fi
if [[ -f /etc/fstab ]] && unshare --mount true; then
    leaselock=$leaselock work=$work unshare --mount --propagation private \
        bash -euc "$(declare -f fail expect unmounted_share); unmounted_share"
else
    missing "a share that is not mounted: /etc/fstab or mount namespaces are missing"
fi
mount_inside_a_store
layers
if [[ -e /dev/loop-control ]]; then
    for kind in ext4 xfs btrfs; do
        if command -v "mkfs.$kind" >/dev/null; then power "$kind"; else missing "$kind: mkfs.$kind is missing"; fi
    done
else
    missing "power failures: there are no loop devices"
fi
if command -v mount.exfat-fuse >/dev/null && [[ -e /dev/loop-control && -e /dev/fuse ]]; then
    case_insensitive
else
    missing "a file system that ignores case: exfat-fuse, FUSE or loop devices are missing"
fi
