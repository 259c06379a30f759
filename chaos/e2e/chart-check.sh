#!/usr/bin/env bash
# Lints the Helm chart with several sets of values, and checks that invalid values are rejected. Needs no Kubernetes cluster.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

tools=$(chaos/e2e/kubernetes/tools.sh helm 'kubernetes-helm>=4')
chart=deploy/helm/meridian

fail() {
    echo "chart-check: $*" >&2
    exit 1
}

render() { "$tools/helm" template m "$chart" "$@"; }

accepts() {
    "$tools/helm" lint --strict --quiet "$chart" "$@"
    render "$@" >/dev/null
}

# rejects MESSAGE FLAG...
rejects() {
    local output
    if output=$(render "${@:2}" 2>&1); then fail "these values are accepted: ${*:2}"; fi
    [[ $output == *"$1"* ]] || fail "expected '$1' for ${*:2}, got: $output"
}

pod_templates() { render --show-only templates/statefulsets.yaml "$@" | grep -v -e meridian/nodes -e meridian/release-hash; }

accepts
accepts --set tls.source=none,redis.enabled=false,networkPolicy.enabled=false,antiAffinity=required
accepts --set tls.source=secrets,serviceMonitor.enabled=true,backup.enabled=true,backup.destination=s3://bucket/m
accepts --set tls.certManager.issuerRef.name=ca --set-json 'zones=[{"name":"a"},{"name":"b","local":false,"domain":"b.example"}]'
accepts --set tls.allowPlaintext=true,serviceMonitor.enabled=true --set 'tls.trustBundle=-----BEGIN CERTIFICATE-----'
accepts --set config.log_format=json,config.store.wal_bytes=100663296,stopDelaySeconds=0,replicaGuard=false
# `helm upgrade --reuse-values` lacks the values that an earlier chart did not have.
accepts --set userId=null,zoneSeparation=null,stopDelaySeconds=null,replicaGuard=null,tls.trustBundle=null,tls.allowPlaintext=null

rejects replicas --set replicas=3
rejects /tls/source --set tls.source=off
rejects /zones/0/nodes --set-json 'zones=[{"name":"a","nodes":0}]'
rejects /zones/0/name --set-json 'zones=[{"name":"US_East"}]'
rejects 'listed twice' --set-json 'zones=[{"name":"a"},{"name":"a"}]'
rejects 'is not local' --set-json 'zones=[{"name":"a"},{"name":"b","local":false}]'
rejects 'one CA' --set-json 'zones=[{"name":"a"},{"name":"b","local":false,"domain":"b.example"}]'
rejects 'no zone is initial' --set-json 'zones=[{"name":"a","initial":false}]'
rejects nodesPerZoneMax --set-json 'zones=[{"name":"a","nodes":17}]'
rejects no_bootstrap --set config.no_bootstrap=false
rejects backup.destination --set backup.enabled=true,backup.destination=/backups
rejects config.log_fromat --set config.log_fromat=json
rejects config.store.wal_byts --set config.store.wal_byts=1
rejects --set-file --set tls.trustBundle=ca.crt
rejects /zoneSeparation --set zoneSeparation=rack
rejects /userId --set userId=0

defaults=$(render)
without_user=$(render --set userId=auto)
other_hash=$(render --set image.tag=next | grep release-hash)
[[ $defaults == *'runAsUser: 65532'* && $defaults != *:latest* ]] || fail "the default user id or image tag is wrong"
[[ $(render --set userId=1000680000) == *'fsGroup: 1000680000'* ]] || fail "userId is not applied"
[[ $without_user != *runAsUser* ]] || fail "userId=auto still sets a user id"
[[ $(grep release-hash <<<"$defaults") != "$other_hash" ]] || fail "the release hash ignores the values"

domains='"topologyKey":"topology.kubernetes.io/zone"'
[[ $defaults == *"$domains"* && $defaults == *NotIn* ]] || fail "the default zones can share a failure domain"
[[ $(render --set zoneSeparation=machine) != *"$domains"* ]] || fail "zoneSeparation=machine needs failure domains"
[[ $(render --set zoneSeparation=none) != *NotIn* ]] || fail "zoneSeparation=none keeps the zones apart"

three=$(pod_templates --set-json 'zones=[{"name":"a","nodes":3}]')
five=$(pod_templates --set-json 'zones=[{"name":"a","nodes":5}]')
[[ $three == "$five" ]] || fail "scaling changes the pod template, which restarts all pods"
echo "chart-check: the chart passes the lint, and invalid values are rejected"
