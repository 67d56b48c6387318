#!/bin/bash
# The image's health check: asks the node of this container, at the address that it has bound.
#
#   biplane-health [live | serving | ready]      the routes of docs/monitoring.md
#
# The default is `serving` for a single node and `live` in a cluster, because an orchestrator may
# hide or replace an unhealthy container, and nodes that wait for each other would never meet.
# A node without HTTP is healthy once it listens.
set -euo pipefail

fail() { echo "$*"; exit 1; }

# Flags, variables and files all configure a node, so this reads what the node has made of them,
# in the data folder whose lock it holds.
lock=
for process in /proc/[0-9]*; do
    [[ -z $lock && $process/ns/mnt -ef /proc/self/ns/mnt ]] || continue
    lock=$(find "$process/fd" -lname '*/biplane.lock' -printf %l -quit 2>/dev/null) || true
done
[[ -n $lock ]] || fail "no node runs in this container"
configs=("${lock%/*}"/*/current_config.toml)
[[ -f ${configs[0]} ]] || fail "the node does not listen yet, or started on a full disk"

# Prints the key $2 of the table $1.
setting() { sed -n "/^\[$1\]\$/,/^\[/s/^$2 = //p" "${configs[0]}" | tr -d '"'; }

[[ $(setting http enabled) == true ]] || exit 0
route=serving scheme=http
[[ $(setting cluster enabled) != true ]] || route=live
[[ $(setting http.tls enabled) != true ]] || scheme=https
address=$(setting http address | sed 's/^0\.0\.0\.0:/127.0.0.1:/; s/^\[::\]:/127.0.0.1:/')
# The certificate need not name this address, and the request carries no secret.
exec curl --disable --silent --show-error --fail-with-body --max-time 4 --noproxy '*' --globoff \
    --insecure "$scheme://$address/health/${1:-$route}"
