#!/usr/bin/env bash
# Measures the operations that copy a whole keyspace, on three zones of one node, and verifies the data after each.
#
#     benches/bulk.sh BIN_DIR [KEYS]      BIN_DIR holds release builds of kv and kv-node. KEYS is 200000, with values of 100 bytes.
#
# import          kv import into an async keyspace, until every zone has the data
# first-import    kv import --create of the same file, into a new async keyspace; skipped if kv has no --create
# backup          a full backup, for comparison
# restore         kv restore into three zones
# restore-prefix  kv restore --into of a deleted prefix, which has about 1 % of a million keys
# add-node        a node joins zone z1 and the old one is drained, so one copy moves by Raft snapshots
# rebuild         the node of z3 is wiped, and refills the async keyspace from other zones
# alter-sync      async to sync
# rebuild-sync    the node of z3 is wiped, and refills the sync keyspace
# alter-snapshot  sync to snapshot, until the mirrors serve
# mirror          the node of z3 is wiped, and makes its first mirror copy
# alter-async     snapshot to async
# split           5 shards to 15, in async mode
# erase           kv erase of that prefix
#
# OPERATIONS    the operations to run after the import, in order, separated by spaces
# VALUE_BYTES   the size of a value
# NODE_CONFIG   further lines of each node's configuration. 'bounds.op_ids_max = 1000' models data much larger than the op ids.
# PERF_DIR      records a profile of the nodes for each operation in this directory
# KEEP          if set, keeps the data and the logs
#
# bulk.py describes the method and the output.
set -euo pipefail

exec python3 -B -u "$(dirname "${BASH_SOURCE[0]}")/bulk.py" "$@"
