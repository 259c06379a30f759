#!/usr/bin/env bash
# Tries meridian.json: panels stand side by side and have units, and every alert is named by a panel that shows what it goes by. With the
# address of a Prometheus that watches a cluster, each query is asked there: it must parse, and nodes must export what it names.
#
#   grafana-check.sh [HOST:PORT]
set -euo pipefail
deploy=$(cd "$(dirname "${BASH_SOURCE[0]}")/../../deploy" && pwd)
board=$deploy/grafana/meridian.json
prometheus=${1:-}

say() { echo "dashboard: $*"; }
fail() { echo "dashboard: FAILED: $*" >&2; exit 1; }

holds() { # what, jq filter
    jq --exit-status "$2" "$board" >/dev/null || fail "$1"
}

model() {
    holds "it has no uid, schemaVersion or choice of a Prometheus" \
        '(.uid | length > 0) and .schemaVersion > 0 and any(.templating.list[]; .type == "datasource" and .name == "datasource")'
    holds "two panels have one id" '[.panels[].id] | length == (unique | length)'
    holds "a panel lacks a unit, a description or the chosen Prometheus" \
        'all(.panels[]; .fieldConfig.defaults.unit and .description and .datasource.uid == "${datasource}")'
    holds "a panel reaches over the edge" 'all(.panels[].gridPos; .x >= 0 and .x + .w <= 24)'
    holds "two panels overlap" '[.panels[].gridPos] as $all | [range($all | length) as $i | range($i) as $j | [$all[$i], $all[$j]]]
        | all(.[]; (.[0].x + .[0].w <= .[1].x) or (.[1].x + .[1].w <= .[0].x) or (.[0].y + .[0].h <= .[1].y) or (.[1].y + .[1].h <= .[0].y))'
}

alerts() {
    local alert
    for alert in $(sed -n 's/.*- alert: //p' "$deploy/prometheus/alerts.yml"); do
        holds "no panel names $alert" "any(.panels[].description; contains(\"$alert\"))"
    done
}

# The queries as Grafana sends them, one a line.
queries() {
    jq --raw-output '.panels[].targets[].expr | gsub("\\$(zone|keyspace)"; ".*") | gsub("\\$__rate_interval"; "1m")' "$board"
}

ask() { curl --silent --get "http://$prometheus/api/v1/query" --data-urlencode "query=$1"; }

has_data() { # query
    local begun=$SECONDS answer
    while ((SECONDS - begun < 30)); do
        answer=$(ask "$1") || fail "no Prometheus answers at $prometheus"
        [[ $(jq -r .status <<<"$answer") == success ]] || fail "$1: $(jq -r .error <<<"$answer")"
        [[ $(jq '.data.result | length' <<<"$answer") == 0 ]] || return 0
        sleep 0.5
    done
    return 1
}

data() {
    local metric query
    for metric in $(queries | grep -oE 'meridian_[a-z_]+' | sort -u); do
        has_data "$metric" || fail "no node exports $metric"
    done
    # The time until a certificate ends is the one thing that a cluster without TLS cannot tell.
    while read -r query; do
        [[ $query == *certificate* ]] || has_data "$query" || fail "no data: $query"
    done < <(queries)
}

model
alerts
say "its panels stand side by side, and name all alerts"
if [[ -z $prometheus ]]; then
    say "its queries were not tried: chaos/e2e/prometheus-check.sh does, on a cluster of its own"
    exit
fi
data
say "every panel has data"
