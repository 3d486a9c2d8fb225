# shellcheck shell=bash
# Installs the programs that the checks need. Source this file from the repository root, and call `need`.

declare -A debian_packages=(
  [chromedriver]=chromium-driver [chromium]=chromium [faketime]=faketime [fusermount3]=fuse3 [ip]=iproute2
  [git]=git [node]=nodejs [npm]=npm [python3]=python3 [rsync]=rsync [vim.tiny]=vim-tiny
  [litmus]=litmus [miniupnpd]=miniupnpd [mkfs.exfat]=exfatprogs [mmdebstrap]=mmdebstrap [mount.exfat-fuse]=exfat-fuse
  [nft]=nftables [ntfs-3g]=ntfs-3g [prometheus]=prometheus [rclone]=rclone [restic]=restic
  [mkfs.ext4]=e2fsprogs [shellcheck]=shellcheck [systemd-nspawn]=systemd-container
  [ffmpeg]=ffmpeg [heif-enc]=libheif-examples [firefox]=firefox-esr [WebKitWebDriver]=webkit2gtk-driver [Xvfb]=xvfb
  [exiftool]=libimage-exiftool-perl [strace]=strace [openssl]=openssl [sshd]=openssh-server
  [chromium-headless-shell]=chromium-headless-shell [mergerfs]=mergerfs [setfacl]=acl
  [curl]=curl [nextcloudcmd]=nextcloud-desktop-cmd [certutil]=libnss3-tools
)
# Debian does not package these programs. It has Firefox, but not geckodriver.
declare -A conda_packages=([cargo-nextest]=cargo-nextest [geckodriver]=geckodriver [weed]=seaweedfs)

# Each conda-forge package is installed in its own subdirectory of this directory.
conda_root=$(realpath -m "${CARGO_TARGET_DIR:-target}")/tools
for program in "${!conda_packages[@]}"; do PATH=$PATH:$conda_root/$program/bin; done

is_installed() { command -v "$1" >/dev/null; }

# from_conda FOLDER PACKAGE...
from_conda() {
  micromamba create --quiet --yes --prefix "$conda_root/$1" --channel conda-forge "${@:2}"
}

from_debian() {
  # Under systemd these packages start their daemons, which is unwanted on a machine in use.
  if [[ -d /run/systemd/system && $* = *@(miniupnpd|openssh-server|prometheus)* ]]; then
    echo "Install miniupnpd, openssh-server and prometheus, and stop their services." >&2
    return 1
  fi
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -qq -y "$@" >/dev/null
}

# need PROGRAM...: installs the missing programs. If that is not possible, it prints their package names and fails.
need() {
  local program debian=() missing=()
  for program; do
    if is_installed "$program"; then
      continue
    elif [[ -v debian_packages[$program] ]]; then
      debian+=("${debian_packages[$program]}")
    elif is_installed micromamba; then
      from_conda "$program" "${conda_packages[$program]}"
    fi
  done
  if ((${#debian[@]} > 0 && EUID == 0)) && is_installed apt-get; then from_debian "${debian[@]}"; fi
  for program; do
    is_installed "$program" || missing+=("${debian_packages[$program]-${conda_packages[$program]}}")
  done
  if ((${#missing[@]} > 0)); then
    echo "Install ${missing[*]}. With root, apt-get and micromamba, this script does so itself." >&2
    return 1
  fi
}

# current_nextcloudcmd: prints a directory that contains Debian 13's `nextcloudcmd`, which the first call unpacks.
# The program runs with its own loader and libraries, so the host may be an older Debian.
current_nextcloudcmd() {
  local top=$conda_root/nextcloud libraries mirror
  if [[ ! -x $top/bin/nextcloudcmd ]]; then
    mirror=${DEBIAN_MIRROR:-http://deb.debian.org/debian}
    rm -rf "$top" && mkdir -p "$top/bin"
    mmdebstrap --quiet --variant=extract --include=nextcloud-desktop-cmd trixie "$top/root" "$mirror" >&2 || return
    libraries=$(echo "$top"/root/usr/lib/*-linux-gnu)
    cat >"$top/bin/nextcloudcmd" <<SCRIPT
#!/bin/sh
export QT_PLUGIN_PATH='$libraries/qt6/plugins'
exec '$(echo "$libraries"/ld-linux*)' --library-path '$libraries:$libraries/libproxy' \\
  '$top/root/usr/bin/nextcloudcmd' "\$@"
SCRIPT
    chmod +x "$top/bin/nextcloudcmd"
  fi
  echo "$top/bin"
}

need_all() { need "${!debian_packages[@]}" "${!conda_packages[@]}"; }
