#!/usr/bin/env bash
# Usage: install.sh --peers=HOST,HOST,HOST [--contrib=DIR] [--force] WHEEL HOST...
#        install.sh --package-only [--contrib=DIR] WHEEL HOST...
#
# Installs kvtwist, its user, its units, node.toml and the certificate ./HOST.pem on each host.
# It keeps a node.toml that exists, rebuilds a broken environment, and starts nothing.
#
#   --peers         the cluster's initial members, also when you add a host later
#   --package-only  install only kvtwist and its units, as for a proxy
#   --contrib       the contrib/ of the wheel's release; by default the one with this script
#   --force         replace a node's certificate although HOST.pem has another CA or name, or has expired

# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh"

peers='' package_only=''
read_arguments 'peers contrib --package-only' "$@"
wheel=${operands[0]} hosts=("${operands[@]:1}")
check_release "$wheel"
check_hosts "${operands[@]:1}"
if [[ -n $package_only ]]; then
    [[ -z $peers ]] || refuse "--package-only sets up no node, so it takes no --peers"
else
    [[ $peers =~ ^[^,[:space:]]+(,[^,[:space:]]+)*$ ]] ||
        refuse "--peers must name the initial members, separated only by commas"
    IFS=, read -ra initial <<< "$peers"
    check_hosts "${initial[@]}"
    # Other peers would create a second cluster.
    [[ -z ${KVTWIST_PEERS:-} || ,${KVTWIST_PEERS// /} =~ ,(${peers//,/|}): ]] ||
        refuse "--peers has no host of KVTWIST_PEERS. To add a host, keep the cluster's --peers. For another cluster, unset KVTWIST_PEERS"
    for host in "${hosts[@]}"; do
        [[ -r $host.pem ]] || fail "$host.pem is missing: check the name, or run kvcli cert node $host"
    done
    for name in "${initial[@]}"; do
        [[ -e $name.pem ]] || say "warning: --peers has $name, but there is no $name.pem. Is that name misspelt?"
    done
fi

begin "${hosts[@]}"
states=()
for host in "${hosts[@]}"; do
    say "checking $host"
    send_release "$wheel"
    state=$(on_host examine_install "${wheel##*/}")
    [[ $state =~ ^(present|missing)$ ]] || fail "$host has answered: $state"
    states+=("$state")
    [[ -n $package_only ]] || examine_certificate node "$host.pem"
done
end_examination
advice="When you are ready, run install.sh again" # it stops no node that works

# Only now, because the file has a private key, which no host of another cluster may get.
for host in "${hosts[@]}"; do
    [[ -n $package_only ]] || on_host receive_certificate < "$host.pem"
done

for index in "${!hosts[@]}"; do
    host=${hosts[index]}
    say "installing on $host"
    on_host install_package "${wheel##*/}" "${states[index]}"
    [[ -n $package_only ]] || on_host configure_node "$peers"
done
say "installed"
