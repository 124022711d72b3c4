# shellcheck shell=bash
# What the scripts in this directory share. They run on the operator's machine, and reach each host
# by SSH as root. See docs/operations/systemd.md.
#
# Each script has three phases: `begin` locks the cluster, the script examines all hosts, and only
# after `end_examination` does it change one.
set -euo pipefail

here=$(CDPATH='' cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
contrib=$here/..
timeout=600
force=
host=
doubts=0
advice="When you are ready, run ${0##*/} again" # after a failure or Ctrl-C
host_pattern='^[A-Za-z0-9][A-Za-z0-9_.-]*$'
export KVTWIST_CERT=${KVTWIST_CERT:-admin.pem}

say() { echo "${0##*/}: $*" >&2; }
fail() { say "$*"; exit 1; }

# Prints the comment at the top of the script.
usage() { sed -n '2,/^$/s/^# \{0,1\}//p' "$0"; }
refuse() { say "$*; see --help"; exit 2; }

# read_arguments 'OPTION...' ARGUMENT...
# Stores each --OPTION=VALUE in the variable OPTION, and the other arguments in `operands`.
# An OPTION that is listed with its dashes has no value.
read_arguments() {
    local known=" $1 --force " argument name
    shift
    operands=()
    for argument; do
        name=${argument%%=*}
        if [[ $argument == -h || $argument == --help ]]; then
            usage
            exit
        elif [[ $argument != -* ]]; then
            operands+=("$argument")
        elif [[ $known == *" $argument "* ]]; then
            name=${argument#--}
            printf -v "${name//-/_}" yes
        elif [[ $argument == --*=?* && $known == *" ${name#--} "* ]]; then
            printf -v "${name#--}" %s "${argument#*=}"
        elif [[ $known == *" ${name#--} "* ]]; then
            refuse "cannot use $argument without a value: write $name=VALUE"
        else
            refuse "cannot use $argument"
        fi
    done
    [[ $timeout =~ ^[1-9][0-9]*$ ]] || refuse "--timeout is a number of seconds"
    ((${#operands[@]})) || refuse "the hosts are missing"
}

check_hosts() {
    local seen=' ' name
    (($#)) || refuse "the hosts are missing"
    for name; do
        [[ $name != *.whl ]] || refuse "'$name' is not a host name: pass only one wheel"
        [[ $name =~ $host_pattern ]] || refuse "'$name' is not a host name, which has no user, port or comma"
        [[ $seen != *" $name "* ]] || refuse "$name is named twice"
        seen+="$name "
    done
}

check_release() {
    [[ -f $1 && ${1##*/} == kvtwist-*.whl ]] || refuse "$1 is not a wheel of kvtwist"
    [[ -f $contrib/systemd/kvtwist.service ]] || refuse "$contrib has no systemd/kvtwist.service"
}

check_kvcli() {
    command -v kvcli > /dev/null || fail "kvcli is not on the PATH"
    [[ -r $KVTWIST_CERT ]] || fail "cannot read $KVTWIST_CERT: set KVTWIST_CERT to an admin's certificate"
}

quoted() { printf "'%s' " "$(printf %s "$1" | sed "s/'/'\\\\''/g")"; }

run=$(od -An -N8 -tx1 /dev/urandom | tr -d ' \n')
host_script=$(quoted "run=$run host_py=$(quoted "$(< "$here/host.py")")
$(< "$here/host.sh")")

# Prints the command that calls a function of host.sh on $host.
host_command() {
    local argument
    printf 'bash -c %s %s ' "$host_script" "$host"
    for argument; do quoted "$argument"; done
}

# on_host FUNCTION ARGUMENT...
# Calls a function of host.sh on $host, as long as this run has its locks.
on_host() {
    check_locks
    # shellcheck disable=SC2029 # it is quoted for the host's shell
    ssh "root@$host" "$(host_command step "$@")"
}

# shellcheck source-path=SCRIPTDIR
source "$here/lock.sh"

# begin HOST...
# Locks the cluster. From here on, a failure or Ctrl-C says where the script was.
begin() {
    trap 'exit 130' INT
    trap 'exit 143' TERM
    trap '(($? == 0)) || say "stopped${host:+ at $host}. $advice"; unlock' EXIT
    lock_cluster "$@"
}

# Reports evidence against an action that the operator may still intend.
doubt() {
    say "$*"
    doubts=$((doubts + 1))
}

# examine_certificate admin|node FILE
# Compares FILE with the certificate on $host. That needs no running node, and no private key.
examine_certificate() {
    local certificates objection
    certificates=$(sed -n '/-BEGIN CERTIFICATE-/,/-END CERTIFICATE-/p' "$2")
    objection=$(on_host examine_certificate "$1" "$2" <<< "$certificates")
    [[ -z $objection ]] || doubt "$host: $objection"
}

end_examination() {
    host=
    ((doubts == 0)) || [[ -n $force ]] || fail "nothing was changed. Check the hosts, your directory and KVTWIST_CERT. If you do mean this, add --force"
    advice="Nodes may be down until you have run ${0##*/} again"
}

# Sends the wheel $1 and the units to $host. Other files near the units may be secrets.
send_release() {
    local units=(kvtwist{,@,-proxy@,-backup}.service kvtwist-backup.timer kvworker{,-django}@.service)
    on_host receive "${1##*/}" < "$1"
    tar -C "$contrib/systemd" -chf - "${units[@]}" | on_host receive_units
}

# It asks the node on $host, so no variable can make it look at another cluster.
wait_for_cluster() {
    say "waiting until the cluster of $host has all its replicas, for up to $timeout s"
    kvcli --peers="$host:8001" status --wait --timeout="$timeout" > /dev/null ||
        fail "$host or its cluster is not ready: see kvcli status, and start any node that is down"
}

# list_members ADDRESSES
# Prints the name, host and liveness of each member, or nothing if no node tells.
list_members() {
    (unset KVTWIST_CLUSTER_ID; kvcli --peers="$1" member list --json || true) |
        sed -n 's/^{"name": "\([^"]*\)", "address": "\([^"]*\):[0-9]*".*"liveness": "\([a-z]*\)".*/\1 \2 \3/p'
}

addresses() { printf ,%s:8001 "$@" | cut -c2-; }

# Prints each member that is alive and is not among the arguments, after a space.
unnamed_members() {
    local members name liveness
    members=$(list_members "$(addresses "$@")")
    if [[ -z $members ]]; then
        say "warning: cannot list the members, so nothing confirms that you have named all hosts"
        return
    fi
    while read -r name _ liveness; do
        [[ $liveness != alive || " $* " == *" $name "* ]] || printf ' %s' "$name"
    done <<< "$members"
}

wait_for_node() {
    say "waiting until $host has caught up"
    curl -fs -o /dev/null --noproxy '*' --max-time 30 --retry-connrefused --retry-delay 1 \
        --retry "$timeout" --retry-max-time "$timeout" "http://$host:8101/health/ready?caught-up" ||
        fail "$host has not caught up: see journalctl -u kvtwist there"
}

start_nodes() {
    for host; do on_host start_node; done
    for host; do
        wait_for_cluster
        on_host add_join
    done
}
