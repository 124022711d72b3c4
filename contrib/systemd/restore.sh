#!/usr/bin/env bash
# Usage: restore.sh --digest=DIGEST [--keep-ttls] [--force] [--timeout=SECONDS] BACKUP HOST...
#
# Stops the cluster, REPLACES ALL ITS DATA with the file BACKUP, and starts it again.
# Name all hosts with nodes. Each keeps its old data beside its data-dir, as data.old-TIME.
#
#   --digest     what `kvcli check BACKUP` has printed
#   --keep-ttls  do not subtract the backup's age from TTLs
#   --force      go on although the hosts seem to be another cluster than that of KVTWIST_CERT
#                or KVTWIST_PEERS, or a node seems to run on an unnamed host
#   --timeout    of each wait; by default 600

# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/common.sh"

digest='' keep_ttls=''
read_arguments 'digest timeout --keep-ttls' "$@"
backup=${operands[0]} hosts=("${operands[@]:1}")
[[ -n $digest ]] || refuse "--digest is missing"
[[ -f $backup ]] || refuse "$backup is not a file"
check_hosts "${operands[@]:1}"
check_kvcli
unset KVTWIST_CLUSTER_ID # each restore makes a new id

checked=$(kvcli check "$backup" --digest="$digest") || fail "${checked:-cannot use $backup}"
[[ $checked =~ \ of\ ([0-9,]+)\ partitions?,\ from ]] || fail "cannot read this: $checked"
in_backup=${BASH_REMATCH[1]//,/}

begin "${hosts[@]}"
agreed=
for host in "${hosts[@]}"; do
    examine_certificate admin "$KVTWIST_CERT"
    found=$(on_host examine_restore)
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
# The cluster may not answer, or may not know yet that a node runs.
for host in $locked; do
    [[ " ${hosts[*]} " != *" $host "* ]] || continue
    if ! name=$(on_host running_node < /dev/null); then
        doubt "cannot tell whether a node runs on $host"
    elif [[ -n $name && " ${hosts[*]} " != *" $name "* ]]; then
        doubt "a node runs on this host, so it must be among the hosts: $host"
    fi
done

# Clusters can share a CA. The members' names do not depend on how KVTWIST_PEERS spells their hosts.
names="($(IFS='|' && echo "${hosts[*]//./[.]}"))"
if [[ -n ${KVTWIST_PEERS:-} && ! ,${KVTWIST_PEERS// /} =~ ,$names: ]]; then
    members=$(list_members "$KVTWIST_PEERS" 2> /dev/null | cut -d' ' -f1 | xargs)
    if [[ -z $members ]]; then
        say "KVTWIST_PEERS names none of these hosts, and does not answer, so only the CA confirms their cluster"
    elif [[ ! " $members " =~ \ $names\  ]]; then
        doubt "KVTWIST_PEERS leads to a cluster without these hosts. Its members are: $members"
    fi
fi
end_examination

time=$(date +%FT%T)
for host in "${hosts[@]}"; do
    say "stopping $host, and renaming any data to *.old-$time"
    on_host set_data_aside "$time"
done
for host in "${initial[@]}"; do
    say "restoring on $host"
    on_host restore_data "$digest" "${partitions:-16}" ${keep_ttls:+--keep-ttls} < "$backup"
done
for host in "${initial[@]}"; do on_host remove_join; done

advice="The data is in place, but the nodes may be down, and lack join. Now run start.sh ${hosts[*]}"
start_nodes "${hosts[@]}"
say "restored"
