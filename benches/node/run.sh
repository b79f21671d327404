#!/usr/bin/env bash
# Implements `benches/run.sh node`: compares the Node.js package with the AWS SDK, Powertools and redlock, and prints
# the tables. Takes about five minutes after the build. Needs Debian or Ubuntu with
# openssl.
#
#   --rounds N          run N rounds (default: 5); a round gives each competitor five cold starts and one series of
#                       further locks
#   --packages FOLDER   measure the two npm packages in FOLDER instead of building them
set -euo pipefail

die() {
  echo "benches: $*" >&2
  exit 1
}

rounds=5
tarballs=
while (($# > 0)); do
  case $1 in
    --rounds) rounds=${2-} ;;
    --packages) tarballs=$(realpath "${2-}") ;;
    *) die "unknown option '$1'; the first lines of benches/node/run.sh list all options" ;;
  esac
  [[ $rounds =~ ^[1-9][0-9]*$ ]] || die "--rounds needs a number above 0"
  shift 2
done

cd "$(dirname "$0")/../.."
. scripts/tools.sh
. benches/servers.sh

work=$(mktemp -d)
# Start private emulators, because the benchmark depends on how many lock names they contain.
export LEASELOCK_LOCALSTACK_DIR=$work/localstack
stop() {
  stop_servers
  [[ ! -d $LEASELOCK_LOCALSTACK_DIR ]] || localstack/down.sh >/dev/null
  rm -rf "$work"
}
trap stop EXIT

from_npm node-peers @aws-lambda-powertools/idempotency@2.35.0 @aws-sdk/client-dynamodb@3.1189.0 \
  @aws-sdk/client-s3@3.1194.0 @aws-sdk/lib-dynamodb@3.1186.0 esbuild@0.28.2 ioredis@6.2.0 redlock@5.0.0-beta.2
from_conda redis redis-server==8.8.0
if [[ -z $tarballs ]]; then
  tarballs=$work/packages
  packaging/npm/build.sh "$tarballs"
fi
npm install --offline --no-audit --no-fund --loglevel=error --prefix "$work" "$tarballs"/leaselock-*.tgz

# Give the peers the fastest startup we know of: a single minified, tree-shaken file. leaselock is loaded as installed
# by npm, with one extra run from the same kind of bundle.
bundle=("$NODE_PATH/.bin/esbuild" --bundle --minify --platform=node '--main-fields=module,main' --log-level=warning)
"${bundle[@]}" benches/node/competitors/*.mjs --external:leaselock --outdir="$work"
NODE_PATH=$work/node_modules "${bundle[@]}" benches/node/competitors/once.mjs --loader:.node=copy --outdir="$work/bundled"

certificate() { # name options…
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj "/CN=$1" \
    -keyout "$work/$1.key" -out "$work/$1.pem" "${@:2}" 2>"$work/openssl.log" || die "$(<"$work/openssl.log")"
}
certificate authority
certificate server -CA "$work/authority.pem" -CAkey "$work/authority.key" \
  -addext basicConstraints=critical,CA:FALSE -addext subjectAltName=IP:127.0.0.1
cat /etc/ssl/certs/ca-certificates.crt "$work/authority.pem" >"$work/all-authorities.pem"

localstack/up.sh ministack minio >/dev/null
eval "$(localstack/env.sh)"
REDIS_PORT=$(localstack/stores.py free-ports 1)
start_redis redis "$REDIS_PORT"

install_node
REDIS_PORT=$REDIS_PORT node benches/node/compare.mjs "$work" "$rounds"
