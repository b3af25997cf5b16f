#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Google Cloud Storage in memory; it checks no credentials. usage: fake-gcs.sh DATA_DIR PORT [start|stop|install]
set -euo pipefail
. "$(dirname "$0")/server.sh"
begin
go_install fake-gcs-server github.com/fsouza/fake-gcs-server@v1.56.1
launch "$tools/fake-gcs-server-v1.56.1" -scheme http -backend memory -host 127.0.0.1 -port "$port" -public-host "127.0.0.1:$port"
say
