#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
# A preprocessor for mdBook. The site has only docs/, so links that leave it go to the repository.
set -euo pipefail
[ "${1:-}" != supports ] || exit 0
. xtask/setup.sh
jq --arg to "]($(repository)/blob/main/" '.[1] | (.. | .Chapter? // empty) |=
    (("](" + "../" * (.path | split("/") | length)) as $from | .content |= (split($from) | join($to)))'
