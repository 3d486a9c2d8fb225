#!/usr/bin/env bash
# Builds a Debian package from the output of lay-out.sh.
#   scripts/deb.sh DIRECTORY VERSION OUT [ARCHITECTURE]

set -euo pipefail
(($# == 3 || $# == 4)) || {
    sed -n '2,3s/^# \{0,1\}//p' "$0" >&2
    exit 2
}
from=$1 version=$2 out=$3
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."

architecture=${4:-$(dpkg --print-architecture)}
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
umask 022
put() { install -D -m "$1" "$2" "$root/$3"; }

put 755 "$from/p2p-node" usr/bin/p2p-node
put 644 "$from/packaging/systemd/p2p-node.service" usr/lib/systemd/system/p2p-node.service
put 644 "$from/packaging/systemd/p2p-node.user.service" usr/lib/systemd/user/p2p-node.service
put 644 packaging/desktop/p2p-node.desktop usr/share/applications/p2p-node.desktop
put 644 node/frontends/web/src/page/icon.svg usr/share/icons/hicolor/scalable/apps/p2p-node.svg
put 644 "$from/completions/p2p-node.bash" usr/share/bash-completion/completions/p2p-node
put 644 "$from/completions/p2p-node.zsh" usr/share/zsh/vendor-completions/_p2p-node
put 644 "$from/completions/p2p-node.fish" usr/share/fish/vendor_completions.d/p2p-node.fish
for page in "$from"/man/*.1; do
    gzip -n -9 -c "$page" | install -D -m 644 /dev/stdin "$root/usr/share/man/man1/$(basename "$page").gz"
done
for text in README.md CHANGELOG.md SECURITY.md; do
    put 644 "$from/$text" "usr/share/doc/p2p-node/$text"
done
put 644 packaging/debian/copyright usr/share/doc/p2p-node/copyright

mkdir "$root/DEBIAN"
# Finds the newest glibc version that the program needs. A release program is static, so it has no glibc symbols.
libc=$(objdump -T "$from/p2p-node" 2>/dev/null | grep -o 'GLIBC_[0-9.]*' | sed 's/GLIBC_//' |
    sort -uV | tail -n 1 || true)
sed -e "s/@VERSION@/$version/" -e "s/@ARCHITECTURE@/$architecture/" \
    -e "s/@LIBRARIES@/${libc:+libc6 (>= $libc), libgcc-s1, }/" \
    -e "s/@SIZE@/$(du -sk "$root/usr" | cut -f1)/" packaging/debian/control >"$root/DEBIAN/control"
install -m 755 packaging/debian/postinst packaging/debian/prerm packaging/debian/postrm "$root/DEBIAN"
dpkg-deb --root-owner-group --build "$root" "$out/p2p-node_${version}_$architecture.deb" >/dev/null
