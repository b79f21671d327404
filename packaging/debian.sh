#!/usr/bin/env bash
# Builds a Debian package from the files of packaging/build.sh: packaging/debian.sh STAGE VERSION FOLDER
set -euo pipefail

stage=$1 version=$2 folder=$3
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

# dpkg-shlibdeps needs the control file of a source package.
mkdir "$root/debian"
echo "Source: leaselock" >"$root/debian/control"
depends=$(cd "$root" && dpkg-shlibdeps -O usr/bin/leaselock 2>/dev/null | sed -n 's/^shlibs:Depends=//p')
rm -r "$root/debian"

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
dpkg-deb --build --root-owner-group "$root" "$folder" >/dev/null
