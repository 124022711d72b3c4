# shellcheck shell=bash
# The steps that run on a host. common.sh sends this text with each call; $0 is the host's name.
# The functions examine_* change no node, option, certificate or package.
set -euo pipefail
shopt -s inherit_errexit
umask 022

: "${run:?}" "${host_py:?}" # the id of this run, and the text of host.py
python=python3.14 # rocksdict has no build for a later one
venv=/opt/kvtwist
config=/etc/kvtwist/node.toml
run_lock=/run/kvtwist-run.lock
step_lock=/run/kvtwist-deploy.lock
incoming=$PWD/.kvtwist-$run # the files of this run, until it ends
former_packages=$venv.packages # exists until a rebuild of the environment is complete

say() { echo "$0: $*" >&2; }
fail() { say "$*"; exit 1; }
property() { systemctl show --value -p "$1" kvtwist; }
state() { property ActiveState; }
pip_install() { $venv/bin/pip install --quiet --disable-pip-version-check "$@"; }

# Calls a function of host.py.
py() {
    command -v $python > /dev/null || fail "$python is missing: install it, with its module venv"
    $python -IS -c "$host_py" "$0" "$@"
}

refuse_units() {
    local running
    running=$(systemctl list-units --plain --no-legend --state=active,activating "$@")
    [[ -z $running ]] || fail "first stop ${running%% *}"
}

options() {
    [[ -f $config ]] || fail "$config is missing: run install.sh first, or leave out a host that has no node"
    py options "$@"
}

# -- the lock ------------------------------------------------------------------------------------

# Prints the node's state, and the addresses of the other nodes that it names.
neighbours() {
    state
    [[ ! -f $config ]] || options peers join
}

# hold_lock SECONDS
# Prints "locked" or "busy". It holds the lock until its input ends, or is silent for SECONDS.
hold_lock() {
    exec 9>> $run_lock
    if [[ $(< $run_lock) == "$run" ]]; then # under another name of this host
        echo locked
        while read -rt "$1"; do :; done
    elif flock -w 3 9; then # the lock of the previous run may be about to end
        echo "$run" > $run_lock
        echo locked
        while read -rt "$1"; do :; done
        : > $run_lock
        exec 9>&- &> /dev/null
        flock $step_lock rm -rf "$incoming"
    else
        echo busy
    fi
}

# step FUNCTION ARGUMENT...
# A step outlives a Ctrl-C, so the first step of the next run waits for it.
step() {
    exec 8>> $step_lock
    flock 8
    if [[ $(< $run_lock) != "$run" ]] || flock -n $run_lock true; then fail "this run has lost its lock"; fi
    "$@"
}

# -- the node ------------------------------------------------------------------------------------

# Succeeds if a node runs here or has left data, also data that a restore has set aside.
has_had_node() {
    local data
    [[ -f $config ]] || return 1
    [[ $(state) =~ ^(inactive|failed)$ ]] || return 0
    data=$(options data-dir) || exit
    [[ -n $data ]] || return 0 # it is set elsewhere
    [[ $data == /* ]] || data=/etc/kvtwist/$data
    compgen -G "${data%/}/*" > /dev/null || compgen -G "${data%/}.old-*" > /dev/null
}

# Prints "running", "stopped" for a node that ought to run, or else why none does.
role() {
    local found enabled code status
    found=$(state)
    enabled=$(property UnitFileState)
    code=$(property ExecMainCode)
    status=$(property ExecMainStatus)
    if [[ $found == active ]]; then
        echo running
    elif ! has_had_node; then
        echo "it has no node's data"
    elif [[ $enabled =~ ^(disabled|masked) ]]; then # as in an unfinished restore
        echo "its unit is $enabled"
    elif [[ $found == inactive && $code == 1 && $status == 0 ]]; then # 1 is CLD_EXITED
        echo "its node was decommissioned"
    else
        echo stopped
    fi
}

# examine_certificate admin|node NAME < CERTIFICATES
# Prints the objections of host.py. A node that has never run may get any certificate.
examine_certificate() {
    if [[ $1 == node ]]; then has_had_node || return 0; fi
    [[ ! -f $config ]] || py objections "$@"
}

examine_start() {
    options peers > /dev/null
    [[ $(state) == active ]] || require_package
}

examine_restart() {
    local found
    found=$(role)
    [[ $found =~ ^(running|stopped)$ ]] || fail "there is no node to restart: $found"
    require_package # or the node would stop, and not start again
    options peers > /dev/null
}

start_node() { systemctl enable --quiet --now kvtwist; }
restart_node() { systemctl restart kvtwist; }

add_join() {
    local join peers
    join=$(options join)
    peers=$(options peers)
    if [[ -n $join ]]; then
        return
    elif [[ -z $peers || $peers == "$0:8001" ]]; then
        say "the only initial member gets no join. When there are other members, set its join to one of them"
    else
        py add_join "${peers%%,*}"
    fi
}

remove_join() { py remove_option join; }

# -- the package ---------------------------------------------------------------------------------

# receive NAME < FILE
# A reboot or a kill may have left the files of an earlier run.
receive() {
    find . -maxdepth 1 -name '.kvtwist-????????????????' ! -name "${incoming##*/}" -exec rm -r {} +
    (umask 077 && mkdir -p "$incoming" && cat > "$incoming/$1")
}

receive_units() {
    [[ ! -e $incoming/units ]] || fail "you have named this host twice, under different names"
    mkdir "$incoming/units"
    tar -C "$incoming/units" --no-same-owner -xf -
}

has_environment() { [[ -d $venv/lib/$python ]] && $venv/bin/pip --version &> /dev/null; }
package_works() { $venv/bin/twistd kvnode --help &> /dev/null; }
require_package() { package_works || fail "twistd kvnode does not run from $venv: repair it with upgrade.sh"; }

has_units() {
    local unit
    for unit in "$incoming"/units/kvtwist*; do cmp -s "$unit" "/etc/systemd/system/${unit##*/}" || return; done
}

has_package() {
    [[ ! -e $former_packages ]] && has_environment && py is_installed "$incoming/$1" &&
        pip_install --dry-run --no-index "$incoming/$1" &> /dev/null && package_works
}

# Prints the wheel $1 for pip, with the extras that an environment had before its rebuild.
requirement() {
    local names=
    [[ ! -e $former_packages ]] || names=$(< $former_packages)
    has_environment || names+=" $(py packages)"
    # shellcheck disable=SC2086 # one argument for each name
    py requirement "$incoming/$1" $names
}

refuse_users_of_environment() {
    refuse_units 'kvtwist@*'
    has_environment || refuse_units 'kvtwist-proxy@*'
}

# create_venv DIRECTORY
# The units cannot read home directories, where pyenv and uv put their Pythons.
create_venv() {
    local program
    program=$(py interpreter)
    [[ ! $program =~ ^/(root|home)/ ]] || fail "the node cannot run $program: install $python outside of home directories"
    "$program" -m venv "$1" >&2 || fail "$python cannot create a virtual environment"
}

# Fails unless the wheel $1 and its dependencies fit the Python that would run them.
examine_wheel() {
    local wanted trial=$venv/bin/python
    refuse_users_of_environment
    wanted=$(requirement "$1")
    if ! has_environment; then
        create_venv "$incoming/trial"
        trial=$incoming/trial/bin/python
    fi
    "$trial" -m pip install --quiet --disable-pip-version-check --dry-run "$wanted" >&2 ||
        fail "pip cannot install $1 for $("$trial" -V)"
}

create_environment() {
    py packages >> $former_packages
    rm -rf ${venv:?}/{bin,include,lib,lib64,pyvenv.cfg}
    create_venv "$(realpath -m $venv)"
}

# Installs the wheel $1, and the units.
install_release() {
    local wanted lost
    [[ $(state) =~ ^(inactive|failed)$ ]] || fail "the node has started meanwhile"
    refuse_users_of_environment
    has_environment || create_environment
    wanted=$(requirement "$1")
    # pip would keep another build of the same version. The second call adds only missing dependencies.
    pip_install --force-reinstall --no-deps "$incoming/$1"
    pip_install "$wanted"
    $venv/bin/twistd --help > /dev/null # writes Twisted's plugin cache, which the service cannot do
    install -m 644 "$incoming"/units/kvtwist* /etc/systemd/system/
    systemctl daemon-reload
    if [[ -e $former_packages ]]; then
        lost=$(py packages | sort -u | comm -13 - <(sort -u $former_packages) | xargs)
        [[ -z $lost ]] || say "the new environment lacks these packages of the old one: $lost"
        rm $former_packages
    fi
    keep_release "$1"
}

# Leaves the wheel and all units in root's home, for proxies and workers.
keep_release() {
    install -m 644 "$incoming/$1" .
    install -D -m 644 -t contrib/systemd "$incoming"/units/*
}

# -- install.sh ----------------------------------------------------------------------------------

# Prints "present" if the wheel $1 is installed, or else "missing".
examine_install() {
    local found
    found=$(state)
    if has_package "$1" && { has_units || [[ ! $found =~ ^(inactive|failed)$ ]]; }; then
        has_units || say "the units differ from yours, and stay while the node runs: upgrade.sh replaces them"
        echo present
        return
    fi
    # In a broken environment, systemd keeps trying to start the node.
    if [[ $found == activating ]] && ! has_environment; then found=failed; fi
    [[ $found =~ ^(inactive|failed)$ ]] ||
        fail "a node runs from another wheel, or on an earlier Python: use upgrade.sh"
    examine_wheel "$1"
    echo missing
}

# receive_certificate < FILE
receive_certificate() {
    receive node.pem
    py check_certificate "$incoming/node.pem" "$0.pem"
}

# install_package WHEEL present|missing
install_package() {
    if [[ $2 == present ]]; then
        systemctl daemon-reload
        keep_release "$1"
        return
    fi
    if [[ $(state) == activating ]] && ! has_environment; then
        say "stopping the node, which cannot start: run start.sh afterwards"
        systemctl stop kvtwist
    fi
    install_release "$1"
}

# configure_node PEERS
configure_node() {
    local peers pem=/etc/kvtwist/node.pem
    getent passwd kvtwist > /dev/null || useradd --system --user-group --shell /usr/sbin/nologin kvtwist
    install -d -m 750 -g kvtwist /etc/kvtwist
    install -m 600 -o kvtwist "$incoming/node.pem" $pem.new
    if [[ -e $pem ]] && ! cmp -s $pem $pem.new; then cp -p $pem $pem.old; fi
    mv $pem.new $pem
    if [[ -e $config ]]; then
        say "$config stays as it is"
        peers=$(options peers)
        [[ ${peers//:8001/} == "$1" ]] || say "its peers are $peers, and differ from --peers"
        return
    fi
    cat > $config.new <<END
addr = '0.0.0.0:8001'
advertise = '$0:8001'
peers = ['${1//,/:8001\', \'}:8001']
http = '0.0.0.0:8101'
cert = 'node.pem'
data-dir = '/var/lib/kvtwist/data'
END
    mv $config.new $config
}

# -- upgrade.sh ----------------------------------------------------------------------------------

# Prints "upgraded" if the node runs from the wheel $1, "old", "stopped", or "package-only".
examine_upgrade() {
    local found
    [[ -d $venv ]] || fail "kvtwist is not installed: run install.sh"
    refuse_units 'kvtwist@*'
    found=$(role)
    if [[ $found == running ]] && has_units && has_package "$1" &&
        py started_after_installation "$(property MainPID)"; then
        echo upgraded
        return
    fi
    examine_wheel "$1"
    case $found in
        running) echo old ;;
        stopped) echo stopped ;;
        *) say "no node will be started here, because $found" && echo package-only ;;
    esac
}

# upgrade_node WHEEL STATE
# Nobody has waited for the cluster before the upgrade of a node that did not run.
upgrade_node() {
    local found
    found=$(state)
    [[ $2 == old || $found != active ]] || fail "the node has started meanwhile"
    refuse_users_of_environment
    [[ $found == inactive ]] || systemctl stop kvtwist
    install_release "$1"
    [[ $2 == package-only ]] || systemctl start kvtwist
}

# -- restore.sh ----------------------------------------------------------------------------------

# Prints the name of the host if a node runs here. A host can have other names than its node gives it.
running_node() {
    local found
    refuse_units 'kvtwist@*'
    found=$(state)
    [[ ! $found =~ ^(inactive|failed)$ ]] || return 0
    found=$(options advertise)
    found=${found%:*}
    echo "${found:-$0}"
}

# Prints the options `peers` and `partitions`, unless a restore cannot work here.
examine_restore() {
    local found advertise data name
    refuse_units 'kvtwist@*' 'kvworker*'
    found=$(options advertise data-dir)
    { read -r advertise; read -r data || true; } <<< "$found"
    [[ $advertise == "$0:8001" ]] || fail "$config must have advertise = '$0:8001'"
    [[ $data == /* ]] || fail "$config must have an absolute data-dir"
    ! mountpoint -q "$data" || fail "cannot rename $data, because it is a mount point"
    [[ ! -L ${data%/} ]] || fail "data-dir is a symbolic link: put its target into $config"
    name=$(py certificate_name)
    [[ $name == "$0" ]] || fail "the node's certificate must have the name $0"
    py check_removal join replace
    require_package
    options peers partitions
}

# With `join`, the empty node cannot create a cluster. A cluster's only initial member gets no
# `join`, so a reboot must not start the node either, until start.sh enables it again.
set_data_aside() {
    local data
    data=$(options data-dir)
    data=${data%/}
    add_join
    py remove_option replace # the restored cluster has no member to replace
    systemctl disable --quiet --now kvtwist
    [[ ! -e $data ]] || mv -T "$data" "$data.old-$1"
}

# restore_data DIGEST PARTITIONS [OPTION...] < BACKUP
restore_data() {
    local data
    data=$(options data-dir)
    install -d -m 700 -o kvtwist -g kvtwist "$data"
    cd /
    runuser -u kvtwist -- $venv/bin/kvcli restore - --id="$0" --data-dir="$data" \
        --digest="$1" --partitions="$2" "${@:3}" > /dev/null
}

"$@"
