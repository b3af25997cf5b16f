#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Runs a shell script as root on Debian's Linux 6.1 under QEMU, without a network, and prints its
# output. The script has BusyBox, FUSE, autofs, LARDER, and each PROGRAM of this machine at its path.
# `./check --full --only tools` installs the kernel.
#
#   old_kernel.sh DIR LARDER SCRIPT [PROGRAM...]
set -euo pipefail
[ $# -ge 3 ] || { echo "usage: $0 DIR LARDER SCRIPT [PROGRAM...]" >&2; exit 2; }
tools=$(realpath "$(dirname "$0")/../../.tools/old-kernel")
root=$1/root
mkdir -p "$root"/{bin,dev,proc,sys,tmp}
cp "$(find "$tools" -type f -path '*bin/busybox')" "$root/bin"
find "$tools" \( -name fuse.ko -o -name autofs4.ko \) -exec cp {} "$root" \;
cp "$3" "$root/script"
strip -o "$root/bin/larder" "$2"
for file in "${@:4}" $(ldd "$2" "${@:4}" | grep -oP '\s\K/\S+' | sort -u); do install -D "$file" "$root$file"; done
cat >"$root/init" <<'EOF'
#!/bin/busybox sh
/bin/busybox --install -s /bin
export PATH=/bin HOME=/tmp AWS_EC2_METADATA_DISABLED=true
mount -t proc none /proc; mount -t sysfs none /sys; mount -t devtmpfs none /dev; mount -t tmpfs none /tmp
insmod /fuse.ko; insmod /autofs4.ko; ip link set lo up; uname -r
sh /script
poweroff -f
EOF
chmod +x "$root/init"
(cd "$root" && find . | bin/busybox cpio -o -H newc) >"$1/initrd"
exec timeout 900 qemu-system-x86_64 -cpu max -smp 2 -m 2G -nic none -nographic -no-reboot -initrd "$1/initrd" \
    -kernel "$(find "$tools" -name 'vmlinuz-*')" -append 'console=ttyS0 quiet panic=-1' </dev/null
