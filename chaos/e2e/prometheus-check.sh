#!/usr/bin/env bash
# Tries alerts.yml on made-up data (alerts_test.yml), then runs Debian's Prometheus with it against three zones on this machine. Every metric
# that a rule names must have data; the alerts for lag and for a cut must fire while a zone is cut off, and the one for a lost zone when its
# only node is killed. Every panel of Grafana's dashboard must have data too. Expects kv and kv-node in the path; listens on
# loopback alone.
set -euo pipefail
deploy=$(cd "$(dirname "${BASH_SOURCE[0]}")/../../deploy" && pwd)

"$deploy/prerequisites.sh" prometheus curl jq
work=$(mktemp -d)
export XDG_STATE_HOME="$work/state"
prometheus=
finish() {
    local code=$?
    [[ -n $prometheus ]] && kill "$prometheus" 2>/dev/null && wait "$prometheus" 2>/dev/null
    kv demo --stop >/dev/null 2>&1 || true
    rm -rf "$work"
    exit "$code"
}
trap finish EXIT
say() { echo "alerts: $*"; }
fail() { echo "alerts: FAILED: $*" >&2; exit 1; }
waits_for() { # what, command...
    local what=$1 begun=$SECONDS
    shift
    until "$@"; do
        ((SECONDS - begun < 60)) || { tail -5 "$work/log" >&2; fail "$what, not within a minute"; }
        sleep 0.5
    done
}
ask() { curl --silent --fail --get "http://$listen/api/v1/$1" "${@:2}"; }

promtool test rules "$deploy/prometheus/alerts_test.yml" >"$work/log" || { cat "$work/log"; fail "the rules do not say what they should"; }
say "the rules name whom they are about"

environment=$(kv demo --detach)
# shellcheck disable=SC1090
source "$environment"
kv backup create "$work/backup" >/dev/null
kv keyspace create mirrored --mode snapshot --home us-east --interval 1s >/dev/null

# These metrics exist only with a quota, a rate limit and a failed request.
kv keyspace alter default --max-size 1GiB >/dev/null
kv user create limited --role reader >/dev/null
kv user limit limited 100 >/dev/null
kv put taken yes >/dev/null
! kv put taken again --if-absent 2>/dev/null || fail "--if-absent overwrote a key"

# The same rules, told of things sooner: a test should not take as long as an outage.
sed -E 's/for: [0-9]+[smh]/for: 1s/; s/(meridian_lag_seconds\)) > 30/\1 > 3/' "$deploy/prometheus/alerts.yml" >"$work/alerts.yml"
{
    printf 'global: { scrape_interval: 1s, evaluation_interval: 1s }\nrule_files: [alerts.yml]\n'
    printf 'scrape_configs:\n  - job_name: meridian\n    static_configs:\n'
    kv --json status | jq -r '.zones[] | .zone as $zone | .nodes[]
        | "      - { targets: [\"\(.addr | sub(":.*"; "")):7402\"], labels: { zone: \($zone), node: \(.node) } }"'
} >"$work/prometheus.yml"
listen=127.0.0.1:$(perl -MIO::Socket::INET -e 'print IO::Socket::INET->new(Listen => 1, LocalAddr => "127.0.0.1")->sockport')
prometheus --config.file "$work/prometheus.yml" --storage.tsdb.path "$work/data" --web.listen-address "$listen" 2>"$work/log" &
prometheus=$!

has_data() { [[ $(ask query --data-urlencode "query=$1" | jq '.data.result | length') -gt 0 ]]; }
fires() { ask alerts | jq --exit-status --arg name "$1" 'any(.data.alerts[]; .labels.alertname == $name and .state == "firing")' >/dev/null; }
is_quiet() { [[ $(ask alerts | jq '.data.alerts | length') == 0 ]]; }

waits_for "Prometheus answers" ask status/buildinfo >/dev/null
expect_metrics() {
    local metric
    for metric in "$@"; do waits_for "${metric%\{} has data" has_data "${metric%\{}"; done
}
mapfile -t metrics < <(grep -oE 'meridian_[a-z_]+|up\{' "$deploy/prometheus/alerts.yml" | sort -u)
mapfile -t constant_metrics < <(printf '%s\n' "${metrics[@]}" | grep -v '^meridian_catch_up_')
expect_metrics "${constant_metrics[@]}"
waits_for "no alert while all is well" is_quiet

# The metrics of a catch-up exist only while it lasts. This one takes over a minute.
cap_links() { for zone in us-east eu-west; do kv zone bandwidth "$zone" ap-south "$1" >/dev/null; done; }
cap_links 1mbit
head -c 12000000 /dev/urandom | base64 --wrap 20000 | awk '{ printf "{\"key\":\"k%d\",\"value\":\"%s\"}\n", NR, $0 }' >"$work/keys.jsonl"
kv --zone us-east import "$work/keys.jsonl" >/dev/null
expect_metrics "${metrics[@]}"
say "every metric of the rules has data"

# One of everything that the dashboard shows: a read, a refusal, a mirror.
kv put greeting hello >/dev/null
kv get greeting >/dev/null
! kv put greeting hello --if-absent 2>/dev/null || fail "a second version was taken for the first"
"$(dirname "${BASH_SOURCE[0]}")/grafana-check.sh" "$listen"
cap_links none
kv lag --wait 60s >/dev/null
waits_for "no alert after the catch-up" is_quiet

# From both, as each hands on what it has.
for zone in eu-west ap-south; do kv fault block us-east "$zone"; done
kv --zone us-east put lagging yes >/dev/null
waits_for "MeridianLag fires" fires MeridianLag
waits_for "MeridianCutOff fires" fires MeridianCutOff
say "a cut and its lag are told of"
kv fault heal

printf 'kill n1\n' | kv shell >/dev/null
waits_for "MeridianZoneLost fires" fires MeridianZoneLost
say "a lost zone is told of"
say "passed"
