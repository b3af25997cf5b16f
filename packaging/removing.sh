#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Run by dpkg (with "remove") and rpm (with 0) before the package goes, and with other words before
# an upgrade. Settings, cache and state stay: the state can hold writes that no store has.
case $1 in
    remove | 0) [ ! -d /run/systemd/system ] || systemctl disable --now larder.service larder-mount.service ;;
esac
