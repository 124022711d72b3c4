"""Packs the layers of disk.sh into images, as `docker save` would. Its argument is their root.

Only the Compose part runs the Dockerfile, because a build takes minutes under emulation.
"""

import hashlib
import io
import json
import re
import sys
import tarfile
from pathlib import Path

from kvtwist import __version__
from tests.releases import LAST, REPOSITORY

PAUSE = "trap exit TERM INT; while :; do /bin/busybox sleep 1d & wait; done"
"""The first process of a pod, which reaps orphans."""


def dockerfile_config():
    text = (REPOSITORY / "contrib/docker/Dockerfile").read_text()
    last = dict(re.findall(r"^([A-Z]+) (.*)", text, re.M))
    return {
        "Env": ["PATH=/opt/kvtwist/bin:/usr/bin"],
        "User": last["USER"],
        "WorkingDir": last["WORKDIR"],
        "Volumes": {last["VOLUME"]: {}},
        "Entrypoint": json.loads(last["ENTRYPOINT"]),
    }


def save(path, layers, images):
    """:param images: for each tag, its configuration and the names of its files in *layers*."""
    files, manifest = {}, []
    for number, (tag, (config, *names)) in enumerate(images.items()):
        own = {f"{name}/layer.tar": (layers / f"{name}.tar").read_bytes() for name in names}
        ids = [f"sha256:{hashlib.sha256(each).hexdigest()}" for each in own.values()]
        rootfs = {"type": "layers", "diff_ids": ids}
        image = {"architecture": "amd64", "os": "linux", "config": config, "rootfs": rootfs}
        files |= own | {f"{number}.json": json.dumps(image).encode()}
        manifest.append({"Config": f"{number}.json", "RepoTags": [tag], "Layers": [*own]})
    files["manifest.json"] = json.dumps(manifest).encode()
    with tarfile.open(path, "w") as archive:
        for name, data in files.items():
            header = tarfile.TarInfo(name)
            header.size = len(data)
            archive.addfile(header, io.BytesIO(data))


def main(root):
    config = dockerfile_config()
    released = {f"kvtwist:{LAST}": (config, "slim", "volume", LAST)}
    others = {
        f"kvtwist:{__version__}": (config, "slim", "volume", __version__),
        "shop:1": (config | {"WorkingDir": "/srv/shop"}, "slim", "volume", __version__, "shop"),
        "pause:1": ({"Entrypoint": ["/bin/busybox", "sh", "-c", PAUSE]}, "pause"),
    }
    save(root / "released/image.tar", root / "layers", released)
    save(root / "images.tar", root / "layers", released | others)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
