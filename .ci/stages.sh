# shellcheck shell=bash
# Sourced by .ci/run. Runs stages in order or in parallel, and reports on them when the script exits.
#
# The report ends with the cause of each failure and fits into the last 50 lines of the output, which is all that some readers get.

PARALLEL_STAGES=${PARALLEL_STAGES:-3}
# The lines that the excerpts of all failed stages share, and their width.
EXCERPT_LINES=44
EXCERPT_COLUMNS=240
# The lines in which nextest, unittest, rustc, make and our own checks name what has failed.
FAILURE_PATTERN='(^|[^[:alnum:]_])(FAIL|FAILED|BROKEN|MISSED|TIMEOUT|SIG(ABRT|SEGV|KILL))([^[:alnum:]_]|$)|panicked at|^(error|ERROR|failed)(\[.*\])?:|^[A-Za-z.]*Error'

results=$(mktemp -d)
touch "$results/times" "$results/failed"

# Prints at most COUNT lines of a stage's output: the last ones, and before them those that name a failure.
excerpt() {
    local log=$results/$1.log count=$2 last
    last=$(((count + 1) / 2))
    {
        head -n "-$last" "$log" | grep -a -E "$FAILURE_PATTERN" | awk -v most=$((count - last)) '!seen[$0]++ && shown++ < most' || true
        tail -n "$last" "$log"
    } | cut -c "-$EXCERPT_COLUMNS" | awk 1
}

# Prints why each of the stages has failed or not finished.
explain() {
    local stage
    for stage in "$@"; do
        echo "=== $stage:"
        excerpt "$stage" $((EXCERPT_LINES / $# - 1))
    done
}

# A run that a signal ends still has the exit code of its last finished command.
is_complete=0
report() {
    local code=$? failed unfinished
    mapfile -t failed <"$results/failed"
    mapfile -t unfinished < <(find "$results" -name '*.running' -printf '%f\n' | sed 's/\.running$//' | sort)

    printf '\n=== times\n'
    cat "$results/times"
    explain "${failed[@]}" "${unfinished[@]}"
    if ((is_complete)); then
        echo "=== passed in $SECONDS s"
    elif ((${#unfinished[@]} > 0 || code == 0)); then
        echo "=== INTERRUPTED after $SECONDS s, in: ${unfinished[*]}${failed[*]:+; FAILED before that: ${failed[*]}}"
    else
        echo "=== FAILED after $SECONDS s, with exit code $code, in: ${failed[*]}"
    fi
    rm -rf "$results"
}
trap report EXIT

# record STAGE COMMAND...: runs a stage, and records its time and its outcome.
record() {
    local stage=$1 started=$SECONDS code=0
    shift
    touch "$results/$stage.running"
    "$@" 2>&1 </dev/null || code=$?

    ((code == 0)) || echo "$stage" >>"$results/failed"
    printf '%6d s  %s%s\n' $((SECONDS - started)) "$stage" "$( ((code == 0)) || echo ': FAILED')" >>"$results/times"
    rm "$results/$stage.running"
    return "$code"
}

# run STAGE COMMAND...: runs a stage, and shows its output as it appears. Returns the command's exit code.
run() {
    printf '\n=== %s: %s\n' "$1" "${*:2}"
    record "$@" | tee "$results/$1.log"
}

# start STAGE COMMAND...: runs a stage in the background, as soon as fewer than PARALLEL_STAGES are running.
declare -A running=()
start() {
    ((${#running[@]} < PARALLEL_STAGES)) || await_stage
    record "$@" >"$results/$1.log" &
    running[$!]=$1
}

# Waits for a background stage to end, and prints its output.
background_failures=0
await_stage() {
    local pid
    while true; do
        for pid in "${!running[@]}"; do
            kill -0 "$pid" 2>/dev/null || break 2
        done
        sleep 0.1
    done
    wait "$pid" || background_failures=$((background_failures + 1))

    printf '\n=== %s\n' "${running[$pid]}"
    cat "$results/${running[$pid]}.log"
    unset "running[$pid]"
}

# Waits for all background stages. Fails if any of them failed.
await_all_stages() {
    while ((${#running[@]} > 0)); do await_stage; done
    ((background_failures == 0))
}
