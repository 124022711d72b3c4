# shellcheck shell=bash
# The steps that run on a host. common.sh sends this text with each call; $0 is the host's name.
set -euo pipefail
umask 022

venv=/opt/kvtwist
config=/etc/kvtwist/node.toml
installed=$venv/release.sha256 # exists only after a complete installation

fail() { echo "$0: $*" >&2; exit 1; }
state() { systemctl show --value -p ActiveState kvtwist; }
release_hash() { cat "$1" contrib/systemd/kvtwist* | sha256sum; }
has_release() { release_hash "$1" | cmp -s - $installed; }
pip_install() { $venv/bin/pip install --quiet --disable-pip-version-check "$@"; }

refuse_units() {
    local running
    running=$(systemctl list-units --plain --no-legend --state=active,activating "$@")
    [[ -z $running ]] || fail "first stop ${running%% *}"
}

# Prints one line for each option, with commas between the items of a list.
options() {
    [[ -f $config ]] || fail "$config is missing: run install.sh first"
    $venv/bin/python -IS - $config "$@" <<'END'
import sys, tomllib
with open(sys.argv[1], "rb") as file:
    options = tomllib.load(file)
for value in (options.get(name, "") for name in sys.argv[2:]):
    print(",".join(value) if isinstance(value, list) else value)
END
}

receive_wheel() { cat > "$1"; }
receive_contrib() { mkdir -p contrib && tar -C contrib --no-same-owner -xf -; }

# Installs the wheel $1, and the units.
install_release() {
    rm -f $installed
    [[ -x $venv/bin/pip ]] || python3 -m venv $venv
    # pip would keep another build of the same version. The second call adds only missing dependencies.
    pip_install --force-reinstall --no-deps "$1"
    pip_install "$1"
    $venv/bin/twistd --help > /dev/null # writes Twisted's plugin cache, which the service cannot do
    install -m 644 contrib/systemd/kvtwist* /etc/systemd/system/
    systemctl daemon-reload
    release_hash "$1" > $installed
}

# install_node WHEEL PEERS < CERTIFICATE
install_node() {
    if ! has_release "$1"; then
        [[ $(state) =~ ^(inactive|failed)$ ]] || fail "a node runs from another wheel or with other units: use upgrade.sh"
        refuse_units 'kvtwist@*'
        install_release "$1" < /dev/null
    fi
    getent passwd kvtwist > /dev/null || useradd --system --user-group --shell /usr/sbin/nologin kvtwist
    install -d -m 750 -g kvtwist /etc/kvtwist
    install -m 600 -o kvtwist /dev/stdin /etc/kvtwist/new.pem
    [[ -s /etc/kvtwist/new.pem ]] || fail "the certificate is empty"
    mv /etc/kvtwist/{new,node}.pem
    if [[ -e $config ]]; then
        echo "$0: $config stays as it is" >&2
        return
    fi
    cat > $config.new <<END
addr = '0.0.0.0:8001'
advertise = '$0:8001'
peers = ['${2//,/:8001\', \'}:8001']
http = '0.0.0.0:8101'
cert = 'node.pem'
data-dir = '/var/lib/kvtwist/data'
groups = 'auto'
shared-log-bytes-max = '1GiB'
END
    mv $config.new $config
}

start_node() { systemctl enable --quiet --now kvtwist; }
restart_node() { systemctl restart kvtwist; }

add_join() {
    local peers
    ! grep -q '^join *=' $config || return 0
    peers=$(options peers)
    if [[ $peers == "$0:8001" ]]; then
        echo "$0: the only initial member gets no join. When there are other members, set its join to one of them" >&2
    else
        sed -i "1i join = ['${peers%%,*}']" $config
    fi
}

remove_join() { sed -i '/^join *=/d' $config; }

# Prints "stopped", "upgraded" if the node runs from the wheel $1, or "old".
prepare_upgrade() {
    local found
    [[ -x $venv/bin/pip ]] || fail "kvtwist is not installed: run install.sh"
    refuse_units 'kvtwist@*'
    found=$(state)
    if [[ $found == active ]] && has_release "$1"; then
        echo upgraded
        return
    fi
    pip_install --dry-run "$1" >&2
    if [[ $found == active ]]; then echo old; else echo stopped; fi
}

# upgrade_node WHEEL STATE
# Nobody has waited for the cluster before the upgrade of a stopped node.
upgrade_node() {
    local found
    found=$(state)
    [[ $2 != stopped || $found != active ]] || fail "the node has started meanwhile"
    systemctl stop kvtwist
    install_release "$1"
    systemctl start kvtwist
}

# Prints the options `peers` and `partitions`, unless a restore cannot work here.
prepare_restore() {
    local found advertise data
    refuse_units 'kvtwist@*' 'kvworker*'
    found=$(options advertise data-dir)
    { read -r advertise; read -r data || true; } <<< "$found"
    [[ $advertise == "$0:8001" ]] || fail "$config must have advertise = '$0:8001'"
    [[ $data == /* ]] || fail "$config must have an absolute data-dir"
    ! mountpoint -q "$data" || fail "cannot rename $data, because it is a mount point"
    [[ ! -L ${data%/} ]] || fail "data-dir is a symbolic link: put its target into $config"
    options peers partitions
}

# With `join`, the empty node cannot create a cluster. A cluster's only initial member gets no
# `join`, so a reboot must not start the node either, until start.sh enables it again.
set_data_aside() {
    local data
    data=$(options data-dir)
    data=${data%/}
    add_join
    sed -i '/^replace *=/d' $config # the restored cluster has no member to replace
    systemctl disable --quiet --now kvtwist
    [[ ! -e $data ]] || mv -T "$data" "$data.old-$1"
}

# restore_data DIGEST PARTITIONS < BACKUP
restore_data() {
    local data
    data=$(options data-dir)
    install -d -m 700 -o kvtwist -g kvtwist "$data"
    cd /
    runuser -u kvtwist -- $venv/bin/kvcli restore - --id="$0" --data-dir="$data" \
        --digest="$1" --partitions="$2" > /dev/null
}

"$@"
