#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Run by dpkg and rpm after each installation. Keeps existing files; restarts only running units.
set -e

# `larder restart` keeps the process and its capabilities, and units up to 0.4 had no CAP_SYS_PTRACE.
apply_capabilities() {
    systemctl show -p AmbientCapabilities "$1" | grep -q cap_sys_ptrace || return 0
    # A systemd without this setting would unmount. `larder doctor` then names what is missing.
    systemctl show -p RestartKillSignal "$1" | grep -q = || return 0
    held=$(sed -n 's/^CapEff:[[:space:]]*/0x/p' "/proc/$(systemctl show -p MainPID --value "$1")/status")
    sys_ptrace=$((1 << 19))
    [ $((${held:-0} & sys_ptrace)) != 0 ] || systemctl restart "$1"
}

getent group larder >/dev/null || groupadd --system larder
getent passwd larder >/dev/null || useradd --system -g larder -d /var/lib/larder -s /usr/sbin/nologin larder
for directory in /var/lib/larder /var/cache/larder; do
    [ -e "$directory" ] || install -d -m 700 -o larder -g larder "$directory"
done
[ -e /etc/larder/larder.toml ] || install -D -m 644 /usr/share/larder/larder.toml /etc/larder/larder.toml
[ -e /etc/larder/environment ] || install -m 600 /dev/null /etc/larder/environment
# Otherwise the nightly updatedb lists every mounted store, which bills for that.
[ ! -f /etc/updatedb.conf ] ||
    sed -i --follow-symlinks -E '/fuse\.larder/I!s/^([[:space:]]*PRUNEFS[[:space:]]*=[[:space:]]*")/\1fuse.larder /' /etc/updatedb.conf ||
    echo "larder: add fuse.larder to PRUNEFS in /etc/updatedb.conf" >&2
for file in /etc/systemd/system/larder.service /usr/local/bin/larder; do
    [ ! -f "$file" ] || echo "larder: $file shadows the packaged file; remove it" >&2
done
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    for unit in larder.service larder-mount.service; do
        systemctl -q is-active "$unit" || continue
        if systemctl -q is-active larder-keeper.service; then
            # Checks the configuration first, and leaves the old server running if that fails.
            /usr/bin/larder restart --state /var/lib/larder && apply_capabilities "$unit"
        else
            # A release without a keeper does not know the signal of `systemctl restart`.
            systemctl stop "$unit" && systemctl start "$unit"
        fi || echo "larder: the new version is not running; see systemctl status $unit" >&2
    done
fi
