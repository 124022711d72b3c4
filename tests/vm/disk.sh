#!/bin/bash
# Makes $1/disk.img: the system of system.sh, which is cached, with this checkout. Run it there.
# $2 is the Python that builds the wheels, and $3 the commit of the release to upgrade from.
# docs/internals/releasing.md explains WHEEL.
set -euo pipefail
umask 022
vm=$1 python=$2 release=$3 root=$1/root
if ! sha256sum < tests/vm/system.sh | cmp -s - "$vm/system/made-by"; then
    rm -rf --one-file-system "$vm/system"
    tests/vm/system.sh "$vm/system"
    sha256sum < tests/vm/system.sh > "$vm/system/made-by"
fi
rm -rf "$root" "$vm"/{sources,released,builder,disk.img}
cp -a "$vm/system/root" "$root"
inside() { chroot "$root" /usr/bin/env -i PATH=/usr/bin:/usr/sbin "$@"; }

sources=(contrib kvtwist twisted setup.py pyproject.toml README.md LICENSE)
mkdir "$vm"/{sources,released} "$root/released"
git ls-files -co --exclude-standard "${sources[@]}" | tar -cT - | tar -xC "$vm/sources"
git archive "$release" "${sources[@]}" | tar -xC "$vm/released"
cp -r "$vm"/sources/* "$root/root"
cp -r "$vm/released/contrib" "$root/released"
cp -r tests/vm/guest/shop "$root/srv"
install tests/vm/guest/{agent,start-hosts,start-kubernetes,sudo} "$root/usr/local/bin"

# The installations run here, because they would take minutes under emulation.
"$python" -m pip wheel -qq --no-deps --wheel-dir "$vm/sources" "$vm/sources"
"$python" -m pip wheel -qq --no-deps --wheel-dir "$root/released" "$vm/released"
pure=$(echo "$vm"/sources/*.whl)
wheel=${WHEEL:-$pure}
cp "$wheel" "$root/root"
"$python" -m pip download -qq --only-binary :all: --dest "$root/wheels" "$wheel[sql,redis,django]"
inside bash -e <<'END'
/opt/programs/bin/python -m venv srv/shop/.venv
srv/shop/.venv/bin/pip install -q --no-index --find-links wheels 'kvtwist[django]'
/opt/programs/bin/python -m venv opt/kvtwist
mkdir layers
for wheel in released/*.whl root/*.whl; do
    opt/kvtwist/bin/pip install -q --no-index --find-links wheels "$wheel[sql,redis]"
    opt/kvtwist/bin/twistd --help > /dev/null
    tar -cf layers/$(cut -d- -f2 <<< $wheel).tar opt/kvtwist/{bin,lib/*/site-packages/{kvtwist*,twisted/plugins}} \
        $(find opt/kvtwist/lib/*/site-packages -maxdepth 1 -name '*__mypyc*')
    [ -e released/opt ] || cp -a --parents opt/kvtwist released
done
END

# Stand-ins for the Dockerfile's base images. The first one's pip only hands out the wheel.
install -D "$root/bin/busybox" "$vm/builder/bin/sh"
ln "$vm"/builder/bin/{sh,cp}
install -D -t "$vm/builder/made" "$wheel"
printf '#!/bin/sh\ncp -r /made /wheels\n' | install /dev/stdin "$vm/builder/bin/pip"
tar -C "$vm/builder" -cf "$root/layers/builder.tar" .
# The second has Python and our dependencies, and little else: Docker hashes each byte.
inside bash -e <<'END'
programs=$(echo usr/bin/{sh,dash,env,install,sleep,tar} opt/programs/bin/python{,3.14})
libraries=$(ldd $programs opt/programs/lib/python3.14/lib-dynload/*.so | awk '$2 == "=>" && $3 ~ /^\// {print $3}' |
    xargs realpath -s | sort -u | sed 's|^/lib|/usr/lib|; s|^/||; s|\.so.*|.so*|')
tar -cf layers/slim.tar --exclude={'site-packages/kvtwist*','twisted/*/test',twisted/test,psycopg_binary.libs,site-packages/setuptools} \
    bin lib lib64 tmp etc/{passwd,group,nsswitch.conf} usr/lib64 opt/programs/lib/python3.14 opt/kvtwist \
    $programs $libraries \
    usr/lib/x86_64-linux-gnu/{ld-linux*,lib{stdc++,gcc_s}.so*}
tar -cf layers/shop.tar srv/shop/*.py
tar -cf layers/pause.tar bin/busybox
END
mkdir -p "$vm/builder/var/lib/kvtwist"
tar -C "$vm/builder" -cf "$root/layers/volume.tar" --owner=:10001 --group=:10001 --mode=700 var/lib/kvtwist
"$python" -m tests.vm.images "$root"

# The machine itself is the operator's. The hosts are containers that share its /usr, and have the release installed.
inside bash -e <<'END'
printf '127.0.0.1 localhost desk\n10.77.0.1 kv1 kvhttp kvredis\n10.77.0.2 kv2\n10.77.0.3 kv3\n' > etc/hosts
echo 'nameserver 127.0.0.1' > etc/resolv.conf
rm -r etc/systemd/system/*.wants
wants=etc/systemd/system/multi-user.target.wants
mkdir -p $wants root/.ssh
for unit in getty.target {serial-getty@ttyS0,systemd-logind}.service; do ln -sf /dev/null etc/systemd/system/$unit; done
ssh-keygen -q -t ed25519 -N '' -f root/.ssh/id_ed25519
echo "kv? $(cat etc/ssh/ssh_host_ed25519_key.pub)" > root/.ssh/known_hosts
echo 'KexAlgorithms ecdh-sha2-nistp256' > root/.ssh/config # the fastest
for host in kv1 kv2 kv3; do
    mkdir -p hosts/$host/{usr/lib,root/.ssh,var/{lib,log,tmp}}
    cp -a bin sbin lib lib64 etc hosts/$host
    cp -a --parents usr/lib/os-release hosts/$host
    cp -al released/opt wheels hosts/$host
    cp -al --parents opt/programs hosts/$host
    printf '[global]\nno-index = true\nfind-links = /wheels\n' > hosts/$host/etc/pip.conf # for new dependencies
    cp -a released/contrib hosts/$host/root
    cp root/.ssh/id_ed25519.pub hosts/$host/root/.ssh/authorized_keys
    ln -s /lib/systemd/system/ssh.service hosts/$host/$wants
    echo $host > hosts/$host/etc/hostname
    openssl rand -hex 16 > hosts/$host/etc/machine-id
done
cp -al --parents srv/shop hosts/kv2
echo desk > etc/hostname
openssl rand -hex 16 > etc/machine-id
printf '[Service]\nExecStart=/usr/local/bin/agent\n' > etc/systemd/system/agent.service
ln -s ../agent.service $wants
END
mke2fs -q -t ext4 -E assume_storage_prezeroed=1 -d "$root" "$vm/disk.img" 16G
rm -r "$root" "$vm"/{sources,released,builder}
