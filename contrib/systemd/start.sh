#!/usr/bin/env bash
# Usage: start.sh [--timeout=SECONDS] HOST...
#
# Starts the nodes, and waits for their cluster. Then it adds `join` to each node.toml, so that
# these hosts can never create a second cluster. A cluster's only initial member gets no `join`.
#
#   --timeout  of each wait; by default 600

# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh"

read_arguments timeout "$@"
check_hosts "${operands[@]}"
check_kvcli

begin
for host in "${operands[@]}"; do on_host start_node; done
for host in "${operands[@]}"; do
    wait_for_cluster
    on_host add_join
done
say "started"
