# shellcheck shell=bash disable=SC2154  # ./check sets $root, $resume and $selected.
# SPDX-License-Identifier: Apache-2.0
# Sourced by ./check: runs the functions step_NAME, times them, and prints the summary.
#
# $records/steps.tsv has a line for each step: name, result, and its elapsed, user and system time.
# The other .tsv files have a line for each test, which begins with its duration and its name.

records=$root/.run/check
children=()

# limit SECONDS COMMAND...: runs it, and kills it and its children after the timeout.
limit() {
    local seconds=$1 code; shift
    timeout -k 60 "$seconds" "$@" & children+=($!)
    wait $!; code=$?
    unset 'children[-1]'
    [ "$code" != 124 ] || echo "check: '$*' timed out after $seconds s" >&2
    return "$code"
}

# Makes this shell end its children when it exits. Subshells do not inherit traps.
supervise() {
    children=()
    trap '[ ${#children[@]} = 0 ] || { kill "${children[@]}"; wait; } 2>/dev/null' EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM
}

begin_steps() {
    [ -n "$resume" ] || rm -rf "$records"
    mkdir -p "$records"
    touch "$records/steps.tsv"
    # Tools and binaries must match the tree, whatever passed before.
    sed -i -E '/\tFAILED\t|^(tools|build)\t/d' "$records/steps.tsv"
    rm -f "$records/blocked"
    supervise
}

# step NAME: runs step_NAME, if it is selected and has not passed yet. Returns 1 if it fails.
step() {
    local name=$1 result=ok TIMEFORMAT=$'%0R\t%0U\t%0S'
    [[ " ${selected[*]} " == *" $name "* ]] && ! grep -q "^$name"$'\t' "$records/steps.tsv" || return 0
    printf '\n== %s\n' "$name"
    { time "step_$name" 2>&3 3>&-; } 3>&2 2>"$records/$name.time" || result=FAILED
    printf '%s\t%s\t%s\n' "$name" "$result" "$(tail -n 1 "$records/$name.time")" >>"$records/steps.tsv"
    rm "$records/$name.time"
    [ "$result" = ok ]
}

# required_step NAME: a step whose failure cancels all later ones.
required_step() { step "$1" || { touch "$records/blocked"; return 1; }; }

# steps NAME...: runs each of them, also after one has failed.
steps() {
    local name
    for name; do [ -e "$records/blocked" ] || step "$name"; done
}

# in_background FUNCTION: its output is held back until wait_for_background.
in_background() {
    (supervise; "$1") >"$records/background.log" 2>&1 & children+=($!)
}

wait_for_background() {
    wait "${children[@]}"
    children=()
    cat "$records/background.log"
}

end_steps() {
    local file failed
    for file in "$records"/{unit,system}.tsv; do
        [ -s "$file" ] || continue
        printf '\n== slowest tests in %s\n' "${file#"$root"/}"
        sort -rn "$file" | awk -F'\t' 'NR <= 10 { printf "%6.1f s  %s\n", $1, $2 }'
    done
    printf '\n== time\n%-8s %9s %9s\n' step elapsed CPU
    awk -F'\t' '{ printf "%-8s %7d s %7d s  %s\n", $1, $3, $4 + $5, $2 }' "$records/steps.tsv"
    printf '%-8s %7d s\n' all "$SECONDS"
    failed=$(awk -F'\t' '$2 != "ok" { printf " %s", $1 }' "$records/steps.tsv")
    [ -z "$failed" ] || { echo "check: failed:$failed; after a fix, --resume skips what has passed" >&2; return 1; }
    echo "check: all is well"
}
