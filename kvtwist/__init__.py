"""kvtwist: a distributed key-value store for Python programs.

Use `kvtwist.blocking.Client` in ordinary code, `kvtwist.aio.Client` with asyncio, and
`kvtwist.client.Client` with Twisted. ``kvcli local 3`` starts a cluster to try them with.

Start a single node with ``twistd -n kvnode``, or inside your own Twisted program with
`kvtwist.service.Node`.
"""

from kvtwist.pickles import add_former_modules

__version__ = "0.12.0"

add_former_modules()


def is_compiled() -> bool:
    """Whether the modules that every request goes through were compiled when this was installed
    (``KVTWIST_COMPILE=1 pip install``)."""
    from importlib.util import find_spec  # which takes longer than all else here

    spec = find_spec("kvtwist.core.ring")  # whose package has nothing in it: that is imported
    return spec is not None and not str(spec.origin).endswith(".py")


def software() -> str:
    """The version, for people, and whether it is compiled."""
    return f"{__version__} (compiled)" if is_compiled() else __version__
