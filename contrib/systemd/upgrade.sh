#!/usr/bin/env bash
# Usage: upgrade.sh [--contrib=DIR] [--force] [--timeout=SECONDS] WHEEL HOST...
#
# Installs another release on the nodes, one at a time. It stops no node while another one is down
# or behind. It skips the hosts that have WHEEL, and first upgrades and starts any stopped nodes.
# So if a release starts, but does not work, stop that node, and pass the old wheel.
# A host whose node has no data, is disabled or was decommissioned gets only the package.
# An environment that is broken, or has another Python than 3.14, is rebuilt.
#
#   --contrib  the contrib/ of the wheel's release; by default the one with this script
#   --force    go on although a host's certificate shares no CA with KVTWIST_CERT
#   --timeout  of each wait; by default 600

# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh"

read_arguments 'contrib timeout' "$@"
wheel=${operands[0]} hosts=("${operands[@]:1}")
check_release "$wheel"
check_hosts "${operands[@]:1}"
check_kvcli

begin "${hosts[@]}"
states=()
for host in "${hosts[@]}"; do
    say "checking $host"
    examine_certificate admin "$KVTWIST_CERT"
    send_release "$wheel"
    state=$(on_host examine_upgrade "${wheel##*/}")
    [[ $state =~ ^(package-only|stopped|upgraded|old)$ ]] || fail "$host has answered: $state"
    states+=("$state")
done
end_examination

nodes='' others=''
for index in "${!hosts[@]}"; do
    host=${hosts[index]}
    if [[ ${states[index]} == package-only ]]; then
        say "installing only the package on $host"
        on_host upgrade_node "${wheel##*/}" package-only
        others+=" $host"
    else
        nodes+=" $host"
    fi
done
for state in stopped upgraded old; do
    for index in "${!hosts[@]}"; do
        [[ ${states[index]} == "$state" ]] || continue
        host=${hosts[index]}
        [[ $state != old ]] || wait_for_cluster
        if [[ $state != upgraded ]]; then
            say "stopping $host, which stays down until its installation has ended"
            on_host upgrade_node "${wheel##*/}" "$state"
        fi
        # Stopped nodes may need each other for a majority, so all of them start before the first wait.
        if [[ $state == stopped ]]; then states[index]=upgraded; else wait_for_node; fi
    done
done
if [[ -n $nodes ]]; then
    unnamed=$(unnamed_members "${hosts[@]}")
    say "upgraded$nodes${unnamed:+. These members are alive, but were not named:$unnamed}"
fi
[[ -z $others ]] || say "no node runs on these hosts, which have only got the package:$others"
