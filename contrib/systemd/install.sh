#!/usr/bin/env bash
# Usage: install.sh --peers=HOST,HOST,HOST [--contrib=DIR] WHEEL HOST...
#
# Installs kvtwist, its user, its units, node.toml and the certificate ./HOST.pem on each host.
# It keeps a node.toml that exists, and starts nothing.
#
#   --peers    the cluster's initial members, also when you add a host later
#   --contrib  the contrib/ of the wheel's release; by default the one with this script

# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh"

peers=
read_arguments 'peers contrib' "$@"
wheel=${operands[0]} hosts=("${operands[@]:1}")
check_release "$wheel"
check_hosts "${operands[@]:1}"
[[ $peers =~ ^[^,]+(,[^,]+)*$ ]] || refuse "--peers must name the initial members"
IFS=, read -ra initial <<< "$peers"
check_hosts "${initial[@]}"
# Other peers would create a second cluster.
[[ -z ${KVTWIST_PEERS:-} || ,${KVTWIST_PEERS// /} =~ ,(${peers//,/|}): ]] ||
    refuse "--peers has no host of KVTWIST_PEERS. To add a host, keep the cluster's --peers. For another cluster, unset KVTWIST_PEERS"
for host in "${hosts[@]}"; do
    [[ -r $host.pem ]] || fail "$host.pem is missing: run kvcli cert node $host"
done

begin
for host in "${hosts[@]}"; do
    say "installing on $host"
    copy_release "$wheel"
    on_host install_node "${wheel##*/}" "$peers" < "$host.pem"
done
say "installed"
