#!/usr/bin/env bash
# Usage: restart.sh [--force] [--timeout=SECONDS] HOST...
#
# Restarts the nodes one at a time. It stops no node while another one is down or behind.
#
#   --force    go on although a host's certificate shares no CA with KVTWIST_CERT
#   --timeout  of each wait; by default 600

# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh"

read_arguments timeout "$@"
check_hosts "${operands[@]}"
check_kvcli

begin "${operands[@]}"
for host in "${operands[@]}"; do
    examine_certificate admin "$KVTWIST_CERT"
    on_host examine_restart
done
end_examination

for host in "${operands[@]}"; do
    wait_for_cluster
    say "restarting $host"
    on_host restart_node
    wait_for_node
done
say "restarted"
