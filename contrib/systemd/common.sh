# shellcheck shell=bash
# What the scripts in this directory share. They run on the operator's machine, and reach each host
# by SSH as root. See docs/operations/systemd.md.
set -euo pipefail

here=$(CDPATH='' cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
contrib=$here/..
host_script=$(< "$here/host.sh")
timeout=600
host=
export KVTWIST_CERT=${KVTWIST_CERT:-admin.pem}

say() { echo "${0##*/}: $*" >&2; }
fail() { say "$*"; exit 1; }

# Prints the comment at the top of the script.
usage() { sed -n '2,/^$/s/^# \{0,1\}//p' "$0"; }
refuse() { say "$*; see --help"; exit 2; }

# read_arguments 'OPTION...' ARGUMENT...
# Stores each --OPTION=VALUE in the variable OPTION, and the other arguments in `operands`.
read_arguments() {
    local known=" $1 " argument name
    shift
    operands=()
    for argument; do
        name=${argument%%=*}
        if [[ $argument == -h || $argument == --help ]]; then
            usage
            exit
        elif [[ $argument != -* ]]; then
            operands+=("$argument")
        elif [[ $argument == --*=?* && $known == *" ${name#--} "* ]]; then
            printf -v "${name#--}" %s "${argument#*=}"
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
        [[ $name =~ ^[A-Za-z0-9][A-Za-z0-9_.-]*$ && $name != *.whl ]] || refuse "'$name' is not a host name"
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

# From here on, a failure or Ctrl-C says where the script was.
begin() {
    trap 'exit 130' INT
    trap 'exit 143' TERM
    trap '(($? == 0)) || say "stopped${host:+ at $host}. When you are ready, run ${0##*/} again"' EXIT
}

quoted() { printf "'%s' " "$(printf %s "$1" | sed "s/'/'\\\\''/g")"; }

# on_host FUNCTION ARGUMENT...
# Calls a function of host.sh on $host. The lock waits for a call that has outlived a Ctrl-C.
on_host() {
    local command argument
    command="flock /run/kvtwist-deploy.lock bash -c $(quoted "$host_script") $host "
    for argument; do command+=$(quoted "$argument"); done
    # shellcheck disable=SC2029 # it is quoted for the host's shell
    ssh "root@$host" "$command"
}

# Puts the wheel $1 and contrib/ into root's home on $host.
copy_release() {
    on_host receive_wheel "${1##*/}" < "$1"
    tar -C "$contrib" -cf - . | on_host receive_contrib
}

# It asks the node on $host, so no variable can make it look at another cluster.
wait_for_cluster() {
    say "waiting until the cluster of $host has all its replicas"
    kvcli --peers="$host:8001" status --wait --timeout="$timeout" > /dev/null ||
        fail "$host or its cluster is not ready: see kvcli status"
}

# Prints each member that is alive and is not among the arguments, after a space.
unnamed_members() {
    local addresses members name
    addresses=$(printf ,%s:8001 "$@")
    members=$(kvcli --peers="${addresses#,}" member list --json) || true
    [[ $members == *'"liveness"'* ]] || say "cannot list the members, so nothing confirms that you have named all hosts"
    sed -n 's/^{"name": "\([^"]*\)".*"liveness": "alive".*/\1/p' <<< "$members" | while read -r name; do
        [[ " $* " == *" $name "* ]] || printf ' %s' "$name"
    done
}

wait_for_node() {
    say "waiting until $host has caught up"
    curl -fs -o /dev/null --noproxy '*' --max-time 30 --retry-connrefused --retry-delay 1 \
        --retry "$timeout" --retry-max-time "$timeout" "http://$host:8101/health/ready?caught-up" ||
        fail "$host has not caught up: see journalctl -u kvtwist there"
}
