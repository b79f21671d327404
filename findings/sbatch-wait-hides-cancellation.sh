#!/usr/bin/env bash
# Slurm 22.05.8: `sbatch --wait` exits with 0 if the job is cancelled while it's still queued.
#
# Expected: a failure, since the job never ran. Otherwise, `sbatch --wait job && next` continues without the job's
# result.
# Seen on 2027-01-01: the job's state is CANCELLED but its exit code is 0, and sbatch reports only the exit code.
#
# Needs Debian 12's slurmctld and slurm-client packages. The script starts its own controller, with no nodes.
set -euo pipefail
PATH=$PATH:/usr/sbin
folder=$(mktemp -d)
trap 'jobs -pr | xargs -r kill; wait; rm -rf "$folder"' EXIT
cd "$folder"
# munged requires its socket to be accessible to all users.
chmod 755 .
mungekey --keyfile=munge.key
munged -F --key-file=munge.key --socket="$folder/munge" --pid-file=munge.pid --seed-file=munge.seed 2>munged.log &
timeout 60 sh -c 'until [ -e munge ]; do sleep 1; done'

port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
export SLURM_CONF=$folder/slurm.conf
cat >"$SLURM_CONF" <<CONF
ClusterName=test
SlurmctldHost=localhost(127.0.0.1)
SlurmctldPort=$port
CommunicationParameters=NoCtldInAddrAny,NoInAddrAny
SlurmUser=$(id -un)
AuthInfo=socket=$folder/munge
StateSaveLocation=$folder/state
SlurmctldPidFile=$folder/slurmctld.pid
NodeName=node NodeAddr=127.0.0.1
PartitionName=all Nodes=node Default=YES
CONF
slurmctld -D 2>slurmctld.log &
timeout 60 sh -c 'until sinfo >/dev/null 2>&1; do sleep 1; done'

sbatch --version
sbatch --wait --begin=now+600 --job-name=never --wrap 'exit 3' &
client=$!
timeout 60 sh -c 'until squeue | grep -q never; do sleep 1; done'
scancel --name=never
code=0
wait "$client" || code=$?
echo "$(squeue --states=all --noheader --format=%T), and sbatch exits with $code" | tee seen
diff seen - <<<'CANCELLED, and sbatch exits with 0'
