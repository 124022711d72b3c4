"""Which uWSGI masters fork without Python's hooks."""

import os
import sys
from types import SimpleNamespace
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.runtime.forks import is_unsafe_for_threads


class UwsgiTests(SynchronousTestCase):
    def test_the_value_of_the_option_counts(self):
        """uWSGI gives ``True`` for a flag, and the text for a line of an INI file."""
        for value, is_unsafe in ((True, False), (b"True", False), (b"false", True), (b"0", True)):
            uwsgi = SimpleNamespace(masterpid=os.getpid, opt={"py-call-uwsgi-fork-hooks": value})
            with mock.patch.dict(sys.modules, uwsgi=uwsgi):
                self.assertEqual(is_unsafe_for_threads(), is_unsafe, value)
