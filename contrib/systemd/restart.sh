#!/usr/bin/env bash
# Usage: restart.sh [--timeout=SECONDS] HOST...
#
# Restarts the nodes one at a time. It stops no node while another one is down or behind.
#
#   --timeout  of each wait; by default 600

# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh"

read_arguments timeout "$@"
check_hosts "${operands[@]}"
check_kvcli

begin
for host in "${operands[@]}"; do on_host true; done # an interrupted run may still restart a node
for host in "${operands[@]}"; do
    wait_for_cluster
    on_host restart_node
    wait_for_node
done
say "restarted"
