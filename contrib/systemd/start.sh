#!/usr/bin/env bash
# Usage: start.sh [--force] [--timeout=SECONDS] HOST...
#
# Starts the nodes, and waits for their cluster. Then it adds `join` to each node.toml, so that
# these hosts can never create a second cluster. A cluster's only initial member gets no `join`.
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
    on_host examine_start
done
end_examination

start_nodes "${operands[@]}"
say "started"
