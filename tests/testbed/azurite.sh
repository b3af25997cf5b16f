#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# Azure Blob Storage without a hierarchical namespace. usage: azurite.sh DATA_DIR PORT [start|stop|install]
set -euo pipefail
. "$(dirname "$0")/server.sh"
begin
program=$tools/azurite/node_modules/.bin/azurite-blob
# Parallel tests would damage each other's installation.
(flock 9 && { [ -x "$program" ] || npm install --silent --no-audit --prefix "$tools/azurite" azurite@3.37.0; }) 9>"$tools/azurite.lock"
AZURITE_ACCOUNTS=$access:$(printf %s "$secret" | base64) \
    launch "$program" --blobHost 127.0.0.1 --blobPort "$port" --location "$dir" --skipApiVersionCheck --disableTelemetry
say
