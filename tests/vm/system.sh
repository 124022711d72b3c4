#!/bin/bash
# Makes Debian 12 without kvtwist in the new directory $1: root/, vmlinuz and initrd.
set -euo pipefail
mkdir "$1" && cd "$1"

mmdebstrap --variant=essential --dpkgopt=force-unsafe-io \
    --dpkgopt='path-exclude=/usr/share/'{doc,locale,man}'/*' \
    --include=systemd-sysv,systemd-container,dbus,kmod,iproute2,busybox-static \
    --include=openssl,curl,redis-tools,docker.io \
    --include=openssh-server,etcd-server,containernetworking-plugins bookworm root

apt-get download "$(apt-cache depends linux-image-cloud-amd64 | awk '/Depends/ {print $2}')"
dpkg -x ./*.deb kernel
mv kernel/boot/vmlinuz-* vmlinuz
mv kernel/lib/modules root/usr/lib/
release=$(ls root/usr/lib/modules)
chroot root depmod "$release"

install -D root/bin/busybox early/busybox
{
    echo '#!/busybox sh'
    chroot root modprobe -S "$release" -aD virtio_pci virtio_blk virtio_rng ext4 |
        awk '/^insmod/ && !seen[$2]++ {print $2}' |
        while read -r module; do
            cp "root$module" early
            echo "/busybox insmod /${module##*/}"
        done
    echo '/busybox mkdir -p /dev /new'
    echo '/busybox mount -t devtmpfs dev /dev'
    echo '/busybox mount -t ext4 /dev/vda /new'
    echo 'exec /busybox switch_root /new /sbin/init'
} | install /dev/stdin early/init
(cd early && find . | ./busybox cpio -o -H newc) > initrd
rm -r ./*.deb kernel early

# Debian 12 has no Kubernetes, no Compose 2, and no Python 3.14.
micromamba create -qy -p "$PWD/root/opt/programs" --always-copy --override-channels -c conda-forge \
    kubernetes-{server,node,client}=1.34 coredns=1.8 docker-compose=2 python=3.14 pip
ln -s /opt/programs/bin/{kube{-apiserver,-controller-manager,-scheduler,-proxy,let,ctl},coredns,python3.14} root/usr/local/bin
mkdir -p root/usr/libexec/docker/cli-plugins
ln -s /opt/programs/bin/docker-compose root/usr/libexec/docker/cli-plugins
