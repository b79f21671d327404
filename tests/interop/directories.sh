#!/usr/bin/env bash
# Tests locks in a directory that several hosts share, and after a power failure: tests/interop/directories.sh LEASELOCK
#
# Two sshfs mounts of one directory simulate two hosts. They need sshfs, sshd and FUSE. A copy of a disk's image,
# made while a lock is held, shows the disk after a power failure. This needs loop devices. Both need root. The script
# reports each test that cannot run here.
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
        # The last two remember that a name was missing, as NFS does by default.
        local remembers=0
        [[ $mount == [ab] ]] || remembers=30
        timeout 30 sshfs -p "$port" -o "IdentityFile=$work/user,BatchMode=yes,StrictHostKeyChecking=no" \
            -o "negative_timeout=$remembers" \
            -o UserKnownHostsFile=/dev/null "root@127.0.0.1:$work/real" "$work/mount-$mount" ||
            { missing "two mounts of one directory: sshfs cannot mount it"; return; }
    done

    count "two sshfs mounts" "$work"/mount-{a,a,a,a,b,b,b,b}/locks

    # One mount has the listing of an object in its cache, while the other one removes the object.
    "$leaselock" -q --store "file://$work/mount-b/locks" run gone -- true
    "$leaselock" -q --store "file://$work/mount-a/locks" show gone >/dev/null
    rm -r "$work/mount-b/locks/gone.lock#"
    "$leaselock" -q --store "file://$work/mount-a/locks" show gone >/dev/null ||
        fail "two sshfs mounts: an object that is gone cannot be read as absent"

    read_from_both_mounts
    read_a_record_that_returns
    look_for_names_that_were_missing "$work"/mount-{c,d}/locks
}

# One host has looked for the folder of a queue before it existed, and remembers that it was missing. Then a holder
# on the other host comes from that queue. Its ticket must not be taken for ended, which would give the lock two holders.
look_for_names_that_were_missing() { # the directory on two hosts
    local here=$1 there=$2 what="two mounts that remember missing names" code=0
    # shellcheck disable=SC2016 # The inner shell expands the variables.
    local hold=(sh -c 'touch "$1.began"; while [ ! -e "$1.end" ]; do sleep 0.1; done' -)

    # A check of the store would take so long that a host could forget the name meanwhile.
    local on_here=("$leaselock" -q --no-check --store "file://$here")
    local on_there=("$leaselock" -q --no-check --store "file://$there")

    mkdir -p "$here/.leaselock/queue"
    "${on_there[@]}" run queued -- true

    timeout 60 "${on_here[@]}" run --fair --ttl 60s queued -- "${hold[@]}" "$work/first" &
    await test -e "$work/first.began"
    # The listing of a queue looks for its folder in the same way.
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

await() { # a command that will succeed
    for _ in {1..300}; do
        if "$@"; then return; fi
        sleep 0.1
    done
    fail "waited in vain for: $*"
}

# Two stores that have one folder in common would share its records, but not the tickets of their holders.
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

# Readers on two hosts disturb each other when they refresh their listings. If one of them then takes a record for
# deleted, a holder loses its lock for no reason. When our code believed every "not found" of sshfs, 8 of these 200
# reads failed. We read the lock that `count` has left, which is "free" if it is found and "absent" if not.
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

# A reader has the listing of a deleted record in its cache, and another host creates the record again. The reader must
# see that, even if a third one disturbs its refresh. We play both other hosts on the server, which is much faster.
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

# Runs one loop for each directory. The counter is on the local disk, so only the lock prevents lost increments.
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
    # All loops have to end first, or they would keep the mounts busy.
    local failed=
    for loop in "${loops[@]}"; do wait "$loop" || failed=1; done
    [[ -z $failed ]] || fail "$what: a run has failed"
    local all=$(($# * 8))
    [[ $(cat "$work/counter") == "$all" ]] ||
        fail "$what: the counter is $(cat "$work/counter") after $all increments"
    echo "$what: none of $all increments is lost"
}

# A container whose image already contains the lock.
layers() {
    mkdir -p "$work"/{mount-layers,image/locks,layers}
    "$leaselock" -q --store "file://$work/image/locks" run counter -- true
    # The file system of the disk may be an overlay itself.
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

# Each acknowledged lock must be on the disk after a power failure.
power() { # file system
    local kind=$1 disk=$work/disk
    mkdir -p "$work"/mount-{before,after}
    truncate -s 400M "$disk"
    "mkfs.$kind" -q "$disk" >/dev/null 2>&1
    mount -o loop "$disk" "$work/mount-before" ||
        { missing "$kind: it cannot be mounted"; return; }
    local options=loop
    # The copy has the same name as its original.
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

if [[ $(id -u) != 0 ]]; then
    missing "shared directories and power failures: they need root"
    exit
fi
if command -v sshfs sshd ssh-keygen >/dev/null && [[ -e /dev/fuse ]]; then
    shares
else
    missing "two mounts of one directory: sshfs, sshd or FUSE is missing"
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
