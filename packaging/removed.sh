#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Run by dpkg after removal. A purge removes the settings, which can hold the store's keys. The
# state stays, because it can hold writes that are not uploaded yet.
set -e
[ "$1" = purge ] || exit 0
[ ! -f /etc/updatedb.conf ] || sed -i --follow-symlinks 's/"fuse\.larder /"/' /etc/updatedb.conf
rm -f /etc/larder/larder.toml /etc/larder/environment
[ ! -d /etc/larder ] || rmdir --ignore-fail-on-non-empty /etc/larder
