# Sourced by checks that need a cluster of their own: a folder in $work, and a demo in it that ends with the script.
# What else is to end goes into end_others.

work=$(mktemp -d)
export XDG_STATE_HOME="$work/state"

end_others() { :; }

finish() {
    local code=$?
    kv demo --stop >/dev/null 2>&1 || true
    end_others
    rm -rf "$work"
    exit "$code"
}
trap finish EXIT

# Starts it, as `kv demo` is told.
start_demo() {
    # shellcheck disable=SC1090
    source "$(kv demo --detach "$@" 2>/dev/null)"
}
