# shellcheck shell=bash
# Keeps two runs from working on one cluster. It is a part of common.sh.
#
# A run locks each host of the cluster that it can reach, so the lock needs no running node. Each
# lock belongs to an SSH session, and ends with that session, or when its heartbeats stop.

silence_seconds=45
unnamed_wait_seconds=10
sessions='' named_sessions='' locked=' ' pipes=''

heartbeats() {
    exec 2> /dev/null
    while kill -0 $$ && echo; do sleep 1; done
}

# Prints the named hosts, the hosts in their node.toml, and those of their cluster's members.
# All runs use one order, so that one of two simultaneous runs gets all its locks.
cluster_hosts() {
    local answer found='' running=() name
    for host; do
        # shellcheck disable=SC2029 # it is quoted for the host's shell
        answer=$(ssh "root@$host" "$(host_command neighbours)" < /dev/null) || fail "cannot examine $host"
        [[ ${answer%%$'\n'*} != active ]] || running+=("$host")
        found+=" $(tr ', ' '\n' <<< "$answer" | sed -n 's/:[0-9]*$//p')"
    done
    if ((${#running[@]})); then
        found+=" $(list_members "$(addresses "${running[@]}")" 2> /dev/null | cut -d' ' -f2)"
    fi
    {
        printf '%s\n' "$@"
        tr ' ' '\n' <<< "$found" | while read -r name; do
            # shellcheck disable=SC2154 # from common.sh
            if [[ $name =~ $host_pattern && $name != localhost && $name != 127.* ]]; then echo "$name"; fi
        done
    } | LC_ALL=C sort -u
}

# lock_host named|unnamed
lock_host() {
    local answer='' session seconds=$((24 * 3600)) # SSH ends the wait for a named host
    [[ $1 == named ]] || seconds=$unnamed_wait_seconds
    mkfifo "$pipes/$host"
    # shellcheck disable=SC2029 # it is quoted for the host's shell
    ssh "root@$host" "$(host_command hold_lock $silence_seconds)" < <(heartbeats) > "$pipes/$host" &
    session=$!
    sessions+=" $session"
    while read -rt $seconds answer && [[ ! $answer =~ ^(locked|busy)$ ]]; do :; done < "$pipes/$host"
    if [[ $answer == locked ]]; then
        locked+="$host "
        [[ $1 == unnamed ]] || named_sessions+=" $host:$session"
    elif [[ $answer == busy ]]; then
        fail "another run of these scripts has locked $host. If that run was cut off, its lock ends within a minute"
    elif [[ $1 == named ]]; then
        fail "cannot lock $host"
    else
        kill "$session" 2> /dev/null || true
        say "$host does not answer over SSH. You have not named it, so the script goes on without its lock"
    fi
}

lock_cluster() {
    local all
    all=$(cluster_hosts "$@")
    pipes=$(mktemp -d)
    for host in $all; do
        if [[ " $* " == *" $host "* ]]; then lock_host named; else lock_host unnamed; fi
    done
    # A step of an interrupted run may still be stopping a node.
    for host in $locked; do on_host true < /dev/null || [[ " $* " != *" $host "* ]]; done
    host=
}

# Another run would have to lock the named hosts too, so an unnamed host may fail at any time.
check_locks() {
    local each
    for each in $named_sessions; do
        kill -0 "${each#*:}" 2> /dev/null || fail "this run has lost its lock on ${each%:*}"
    done
}

unlock() {
    # shellcheck disable=SC2086 # one argument for each session
    kill $sessions 2> /dev/null || true
    [[ -z $pipes ]] || rm -r "$pipes"
}
