apiVersion: v2
name: meridian
description: A geo-replicated key-value store with tunable consistency
type: application
version: 0.2.0
appVersion: "0.2.0"
kubeVersion: ">=1.27.0-0"
