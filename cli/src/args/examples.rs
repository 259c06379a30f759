//! The examples at the end of each command's `--help`, intended for authors of scripts.

pub(super) const KV: &str = "\
Examples:
  export KV_ENDPOINTS=HOST:PORT           # select the cluster; also set this in cron jobs and services
  value=$(kv get KEY)                     # read a value; add --raw for its exact bytes
  kv scan --keys-only --null | xargs -0 -n 1 ./each.sh

Exit codes: 0 success, 1 other error, 2 invalid usage, 3 key not found, 4 conflict or failed condition,
5 unavailable, 6 the write may have been applied, 7 request denied.

Run `kv COMMAND --help` for the options of a command and more examples.";

pub(super) const PUT: &str = "\
Examples:
  kv put greeting hello
  kv put code 1234 --ttl 10m              # expires after 10 minutes
  kv put logo --file logo.png
  kv put stock 0 --if-value 1             # compare-and-swap; exits with 4 if the value is not 1

A put replaces the key's value. After concurrent writes, a key can have several conflicting values.
A put then replaces only one of them: the newest value written in the zone that receives the put.
To replace all of them, use --overwrite or `kv resolve`. To replace only the values that an earlier
read returned, use --context.";

pub(super) const GET: &str = "\
Examples:
  value=$(kv get greeting)                # text is printed with one trailing newline, binary data unchanged
  kv get logo --raw >logo.png             # the exact bytes
  kv get greeting --json | jq .siblings   # all concurrent values, each with the zone and time of its write

Exit codes: 0 success, 3 key not found, 4 the key has conflicting values, 5 the cluster is unavailable.
If standard output is not a terminal, it receives only the value. Messages go to standard error.";

pub(super) const DELETE: &str = "\
Examples:
  kv delete order/17
  kv delete --prefix order/ --yes         # all keys with this prefix, without a confirmation prompt
  kv delete --all --yes                   # every key in the keyspace";

pub(super) const ERASE: &str = "\
Examples:
  kv erase -k tickets --prefix acme/

Stop all writers of the prefix first. Every node must be reachable. Backups and exports keep the keys.";

pub(super) const SCAN: &str = "\
Examples:
  kv scan --prefix order/ | while IFS=$'\\t' read -r key value; do echo \"$key\"; done
  kv scan --keys-only --null | xargs -0 -n 1 kv get
  kv scan --json | jq -r .key

Each line has a key and its value, separated by a tab. Tabs, line breaks and backslashes are escaped
as \\t, \\n, \\r and \\\\. A key with conflicting values has three columns: the key, the word CONFLICT,
and all of its values.";

pub(super) const INDEX: &str = "\
Examples:
  kv index create by-status --prefix ticket/ --field status:text --field updated:number
  kv index create by-owner --prefix '{*}/ticket/' --field owner.name:text";

pub(super) const QUERY: &str = "\
Examples:
  kv query by-status open --descending --limit 20
  kv query by-status open --from 1700000000
  kv query by-owner alice --tag acme

The output is that of `kv scan`. A key in conflict is listed if any of its values matches.";

pub(super) const RESOLVE: &str = "\
Examples:
  kv resolve greeting --choose DOT        # keep one value; DOT is its write id, as shown by `kv get greeting`
  kv resolve --all --with 'jq -r \"[.siblings[].value | strings] | max\"'

kv resolve reads the conflicting values and replaces them with the chosen or merged value. If another
write arrives in the meantime, its value is kept too.";

pub(super) const WATCH: &str = "\
Examples:
  kv watch greeting --limit 1             # wait for the next change
  kv watch --prefix order/ --json | while read -r change; do echo \"$change\"; done
  kv watch --prefix order/ --from REVISION

When the watch exits, including on a signal, it prints its position (REVISION) on standard error.
Pass that position to --from to resume the watch.";

pub(super) const LOCK: &str = "\
Examples:
  kv lock nightly-job -- ./job.sh
  kv lock nightly-job --wait 0s -E 0 -- ./job.sh    # skip this run if the lock is not available

kv renews the lock while the command runs, and exits with the command's exit code. If the lock is
lost, kv kills the command and exits with 6.";

pub(super) const CREATE: &str = "\
Examples:
  kv keyspace create carts                          # async mode, in all zones
  kv keyspace create orders --mode sync --home us-east
  kv keyspace create prices --mode snapshot --home us-east --interval 1s";

pub(super) const ALTER: &str = "\
Examples:
  kv keyspace alter carts --mode sync
  kv keyspace alter carts --zones us-east,eu-west,ap-south

Settings that you omit keep their current values. However, if you pass --mode, the options of the
previous mode are reset to their defaults.";

pub(super) const FAILOVER: &str = "\
Examples:
  kv failover prices --to eu-west

In snapshot mode, only the home zone accepts writes, and a failover needs that zone to be reachable.
If it is unreachable, use `kv promote` instead.";

pub(super) const PROMOTE: &str = "\
Examples:
  kv promote prices --zone eu-west --force

The promoted mirror lacks the writes made after its last snapshot. They are recovered when the previous
home zone reconnects, and `kv divergence` lists them. If the home zone is still reachable,
use `kv failover` instead, which loses no writes.";

pub(super) const BACKUP: &str = "\
Examples:
  kv backup create /var/backups/shop              # all keyspaces, each at a single point in time
  kv backup create s3://BUCKET/shop -k orders     # uses AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
  kv backup create s3://BUCKET/shop --every 5m --encryption-key encryption.key

Exit code 0 means that the backup is complete. Exit code 5 means that a zone was unreachable, so its
latest writes may be missing. Any other exit code means that the backup failed completely or in part.
If a partial backup was made, the output lists the missing keyspaces.";

pub(super) const REHEARSE: &str = "\
Examples:
  kv backup rehearse /var/backups/shop -k orders  # restores into the keyspace rehearsal-orders

The cluster needs enough free disk space for a second copy of the data. The temporary keyspace has the
settings stored in the backup, unless you override them with options such as --zones and --mode.";

pub(super) const RESTORE: &str = "\
Examples:
  kv restore /var/backups/shop -k orders --as orders_before     # restore next to the live keyspace
  kv restore /var/backups/shop --all                            # restore everything into a new cluster
  kv restore /var/backups/shop -k orders --as orders_before --at 2026-12-22T14:05:00Z
  kv restore /var/backups/shop --prefix acme/ --into orders     # undo the later changes of one tenant

A restored keyspace has the settings stored in the backup, unless you override them with options such
as --zones and --mode.";

pub(super) const RECOVER: &str = "\
Examples:
  kv cluster recover --lost eu-west,ap-south      # prints the plan and its id, and changes nothing
  kv cluster recover --lost eu-west,ap-south --accept-data-loss PLAN_ID

Zones that are only cut off still have a quorum and keep serving. Shut their machines down first.
If the command fails or is interrupted, run it again with the same options.";

pub(super) const SHELL: &str = "\
Examples:
  printf 'put a 1\\nput b 2\\n' | kv shell --stop-on-error
  kv shell --script FILE                  # run the commands in FILE until one fails

The exit code is that of the first command that failed. Reading a missing key or a key with
conflicting values does not count as a failure.";
