"""Twisted's service classes, imported without their effect on ``pickle`` and ``copy``.

Their import registers Twisted's own reducers for methods, functions and modules. With those, no
code in the process can copy or unpickle a class method. So this module puts the earlier reducers
back. Pickles that name Twisted's functions still load.
"""

import copyreg
from types import FunctionType, MethodType, ModuleType

__all__ = ["IService", "MultiService", "Service"]

_before = copyreg.dispatch_table.copy()
try:
    from twisted.application.service import IService, MultiService, Service
finally:
    for _kind in (FunctionType, MethodType, ModuleType):
        if _kind in _before:
            copyreg.dispatch_table[_kind] = _before[_kind]
        else:
            copyreg.dispatch_table.pop(_kind, None)
