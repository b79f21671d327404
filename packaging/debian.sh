#!/usr/bin/env bash
# Builds a Debian package from the files of packaging/build.sh: packaging/debian.sh STAGE VERSION FOLDER [DEPENDS]
set -euo pipefail

stage=$1 version=$2 folder=$3 depends=${4:-}
architecture=$(dpkg --print-architecture)
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"

share=$root/usr/share
install -D -m 755 "$stage/leaselock" "$root/usr/bin/leaselock"
install -D -m 644 -t "$share/man/man1" "$stage"/man/*
install -D -m 644 -t "$share/bash-completion/completions" "$stage/completions/leaselock"
install -D -m 644 -t "$share/zsh/vendor-completions" "$stage/completions/_leaselock"
install -D -m 644 -t "$share/fish/vendor_completions.d" "$stage/completions/leaselock.fish"
install -D -m 644 -t "$share/doc/leaselock" "$stage"/{README.md,CHANGELOG.md,LICENSE-APACHE,LICENSES-OF-DEPENDENCIES}
install -D -m 644 "$stage/LICENSE-MIT" "$share/doc/leaselock/copyright"

mkdir "$root/DEBIAN"
cat >"$root/DEBIAN/control" <<CONTROL
Package: leaselock
Version: $version
Architecture: $architecture
Maintainer: The leaselock authors <leaselock@localhost>
Section: admin
Priority: optional
${depends:+Depends: $depends
}Recommends: ca-certificates
Installed-Size: $(du -sk "$root/usr" | cut -f1)
Description: Hold a lock on object storage while a command runs
 A lock is one small record on S3, Azure Blob Storage, Google Cloud Storage, or in a directory.
 There is no lock server. leaselock stops the command before the lease expires, and passes it a fencing token.
CONTROL
# Ubuntu's default is zstd, which the dpkg of Debian 11 and older cannot unpack.
dpkg-deb -Zgzip --build --root-owner-group "$root" "$folder" >/dev/null
