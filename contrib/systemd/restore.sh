#!/usr/bin/env bash
# Usage: restore.sh --digest=DIGEST [--timeout=SECONDS] BACKUP HOST...
#
# Stops the cluster, REPLACES ALL ITS DATA with the file BACKUP, and starts it again.
# Name all hosts with nodes. Each keeps its old data beside its data-dir, as data.old-TIME.
#
#   --digest   what `kvcli check BACKUP` has printed
#   --timeout  of each wait; by default 600

# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh"

digest=
read_arguments 'digest timeout' "$@"
backup=${operands[0]} hosts=("${operands[@]:1}")
[[ -n $digest ]] || refuse "--digest is missing"
[[ -f $backup ]] || refuse "$backup is not a file"
check_hosts "${operands[@]:1}"
check_kvcli
unset KVTWIST_CLUSTER_ID # each restore makes a new id

checked=$(kvcli check "$backup" --digest="$digest") || fail "${checked:-cannot use $backup}"
[[ $checked =~ \ of\ ([0-9,]+)\ partitions?,\ from ]] || fail "cannot read this: $checked"
in_backup=${BASH_REMATCH[1]//,/}

begin
agreed=
for host in "${hosts[@]}"; do
    found=$(on_host prepare_restore)
    [[ $found == "${agreed:=$found}" ]] || fail "$host has other peers or partitions than ${hosts[0]}"
done
host=
{ IFS=, read -ra peers; read -r partitions || true; } <<< "$agreed"
[[ -n $partitions || $in_backup == 16 ]] ||
    fail "the backup has $in_backup partitions: set partitions in each node.toml"
((${#peers[@]})) || fail "node.toml has no peers"
initial=("${peers[@]%:8001}")
for name in "${initial[@]}"; do
    [[ " ${hosts[*]} " == *" $name "* ]] || fail "$name is in the peers of node.toml, so it must be among the hosts"
done

# A node that went on running would serve the old cluster.
unnamed=$(unnamed_members "${hosts[@]}")
[[ -z $unnamed ]] || fail "these members are alive, so they must be among the hosts:$unnamed"

time=$(date +%FT%T)
for host in "${hosts[@]}"; do
    say "stopping $host, and renaming its data to *.old-$time"
    on_host set_data_aside "$time"
done
for host in "${initial[@]}"; do
    say "restoring on $host"
    on_host restore_data "$digest" "${partitions:-16}" < "$backup"
done
for host in "${initial[@]}"; do on_host remove_join; done

trap - EXIT
"$here/start.sh" --timeout="$timeout" "${hosts[@]}"
say "restored"
