"""Reads and edits a host's files for host.sh: node.toml, certificates and the installed package.

The scripts send this text with each call. It uses only the standard library, because the host's
environment may be missing or broken.
"""

import os
import re
import shutil
import ssl
import sys
import time
import tomllib
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path

CONFIG = Path("/etc/kvtwist/node.toml")
VENV = Path("/opt/kvtwist")


# -- node.toml ----------------------------------------------------------------------------------


def read_config() -> str:
    text = CONFIG.read_bytes().decode("utf-8-sig", "surrogateescape")
    if re.search("[\0\udc80-\udcff]", text):  # UTF-16 can be valid UTF-8, with NUL bytes
        raise ValueError(f"{CONFIG} is not UTF-8 text: save it as UTF-8")
    return text


def write_config(text: str) -> None:
    """Replace the file atomically, with its owner and mode."""
    tomllib.loads(text)
    path = CONFIG.resolve()
    new, old = path.with_name(f"{path.name}.new"), path.stat()
    with new.open("wb") as file:
        shutil.copymode(path, new)
        os.chown(new, old.st_uid, old.st_gid)
        file.write(text.encode())
        file.flush()
        os.fsync(file.fileno())
    new.replace(path)


def without(text: str, name: str) -> str:
    """Return *text* without the lines of the option *name*. The parser confirms the result."""
    wanted, lines = tomllib.loads(text), text.splitlines(keepends=True)
    if wanted.pop(name, None) is None:
        return text
    for first, line in enumerate(lines):
        if not re.match(rf"""\s*["']?{name}["']?\s*=""", line):
            continue
        for end in range(first + 1, len(lines) + 1):
            rest = "".join(lines[:first] + lines[end:])
            try:
                if tomllib.loads(rest) == wanted:
                    return rest
            except tomllib.TOMLDecodeError:  # the value has more lines
                continue
    raise ValueError(f"cannot remove {name} from {CONFIG}: remove it by hand")


def options(*names: str) -> Iterator[str]:
    """Yield one line for each option, with commas between the items of a list."""
    found = {key.replace("_", "-"): value for key, value in tomllib.loads(read_config()).items()}
    for value in (found.get(name, "") for name in names):
        yield ",".join(map(str, value)) if isinstance(value, list) else str(value)


def check_removal(*names: str) -> None:
    for name in names:
        without(read_config(), name)


def remove_option(name: str) -> None:
    text = read_config()
    if (rest := without(text, name)) != text:
        write_config(rest)


def add_join(address: str) -> None:
    write_config(f"join = ['{address}']\n{without(read_config(), 'join')}")


# -- certificates -------------------------------------------------------------------------------


def certificate_path() -> Path:
    return CONFIG.parent / (next(options("cert")) or "node.pem")


def certificates(text: str) -> list[bytes]:
    """Return the holder's certificate, and then the CAs that the file trusts."""
    found = re.findall(f"{ssl.PEM_HEADER}.*?{ssl.PEM_FOOTER}", text, re.S)
    return [ssl.PEM_cert_to_DER_cert(each) for each in found]


def node_name(certificate: bytes) -> str:
    """Return NAME of the URI ``kvtwist:node/NAME``, which follows its DER tag and length."""
    found = re.search(rb"\x86\x81?(.)(kvtwist:node/)", certificate, re.S)
    return certificate[found.end() : found.start(2) + ord(found[1])].decode() if found else ""


def has_expired(certificate: bytes) -> bool:
    """The validity is the first pair of times. Until 2049, DER gives a year only two digits."""
    found = re.search(rb"\x17\x0d\d{12}Z\x17\x0d([0-4]\d{11})Z", certificate)
    return found is not None and found[1].decode() < time.strftime("%y%m%d%H%M%S", time.gmtime())


def objections(holder: str, name: str) -> Iterator[str]:
    """Yield what speaks against the certificates on standard input.

    :param holder: ``admin`` for the operator's, or ``node`` for a replacement of the node's.
    :param name: what the operator calls that file.
    """
    path, theirs = certificate_path(), certificates(sys.stdin.read())
    ours = certificates(path.read_text(errors="replace")) if path.is_file() else []
    if not ours:
        yield f"{path} has no certificate, so nothing shows which cluster this host belongs to"
    elif not {*ours[1:]} & {*theirs[1:]}:
        yield f"{path} shares no CA with {name}, so this host may belong to another cluster"
    elif holder == "node" and node_name(ours[0]) != node_name(theirs[0]):
        yield f"{name} is not for the node {node_name(ours[0])}, which is on this host"
    elif holder == "node" and theirs[0] != ours[0] and has_expired(theirs[0]):
        yield f"{name} has expired, and is not the certificate that this host has"


def certificate_name() -> Iterator[str]:
    yield from map(node_name, certificates(certificate_path().read_text(errors="replace"))[:1])


def check_certificate(path: str, name: str) -> None:
    """Refuse a file with which no node could start."""
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(path, password="")
    except ssl.SSLError:
        raise ValueError(f"{name} lacks a certificate or its private key") from None
    if not node_name(certificates(Path(path).read_text(errors="replace"))[0]):
        raise ValueError(f"{name} is not the certificate of a node")


# -- the package --------------------------------------------------------------------------------


def interpreter() -> Iterator[str]:
    yield os.path.realpath(sys.executable)


def site_packages() -> Path:
    return VENV / "lib/python{}.{}/site-packages".format(*sys.version_info)


def is_installed(wheel: str) -> bool:
    """Whether the environment has the files of *wheel*, and no others from another build."""
    site = site_packages()
    records = [*site.glob("kvtwist-*.dist-info/RECORD")]
    if len(records) != 1:
        return False
    recorded = {line.partition(",")[0] for line in records[0].read_text().splitlines()}
    added_by_pip = re.compile(r"^\.\./|\.pyc$|\.dist-info/")
    with zipfile.ZipFile(wheel) as archive:
        names = {each for each in archive.namelist() if not each.endswith(("/", "/RECORD"))}
        return all(map(added_by_pip.search, recorded - names)) and all(
            (site / each).is_file() and (site / each).read_bytes() == archive.read(each)
            for each in names
        )


def started_after_installation(pid: str) -> bool:
    """Whether the process runs the installed files, and not those that pip has since replaced."""
    ticks = int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19])
    age_seconds = time.clock_gettime(time.CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK")
    (record,) = site_packages().glob("kvtwist-*.dist-info/RECORD")
    return time.time() - age_seconds > record.stat().st_mtime


def normalized(package: str) -> str:
    return re.sub(r"[-_.]+", "-", package).lower()


def packages() -> Iterator[str]:
    """Yield the environment's packages, also those for an earlier Python, without its own tools."""
    for path in VENV.glob("lib/*/site-packages/*.dist-info"):
        if (name := normalized(path.name.partition("-")[0])) not in ("pip", "setuptools"):
            yield name


def requirement(wheel: str, *present: str) -> Iterator[str]:
    """Yield *wheel* for pip, with each extra whose packages are all *present*."""
    with zipfile.ZipFile(wheel) as archive:
        names = (each for each in archive.namelist() if each.endswith(".dist-info/METADATA"))
        metadata = "".join(archive.read(each).decode() for each in names)
    needs = re.findall(r"""^Requires-Dist: ([\w.-]+).*extra == ["']([\w-]+)""", metadata, re.M)
    lacking = {extra for package, extra in needs if normalized(package) not in present}
    extras = sorted({extra for _, extra in needs} - lacking)
    yield f"{wheel}[{','.join(extras)}]" if extras else wheel


def main(host: str, name: str, *arguments: str) -> None:
    """Call the function *name*. A truth value becomes the exit code, and lines are printed."""
    function: Callable[..., Iterator[str] | bool | None] = globals()[name]
    try:
        result = function(*arguments)
        if isinstance(result, bool):
            sys.exit(not result)
        sys.stdout.writelines(f"{line}\n" for line in result or ())
    except tomllib.TOMLDecodeError as error:
        sys.exit(f"{host}: {CONFIG} is not valid TOML: {error}")
    except zipfile.BadZipFile as error:
        sys.exit(f"{host}: the wheel is damaged: {error}")
    except (OSError, ValueError) as error:
        sys.exit(f"{host}: {error}")


if __name__ == "__main__":
    main(*sys.argv[1:])
