"""The bases of a test runner, which are read without an import."""

import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.django.base_classes import may_extend

BASE = "kvtwist.testing.django_runner.KvtwistRunner"
FILES = {
    "__init__.py": "raise SystemExit\nfrom .own import Runner",
    "own.py": "from kvtwist.testing.django_runner import KvtwistRunner as K\nclass Runner(K): ...",
    "ci.py": "from . import own\nclass Mixin(object): ...\nclass Runner(Mixin, own.Runner): ...",
    "dotted.py": "import project_of_runners.ci\nclass Runner(project_of_runners.ci.Runner): ...",
    "computed.py": "class Runner(choose()): ...",
    "other.py": "from django.test import runner\nclass Runner(runner.DiscoverRunner): ...",
    "derived.py": "from .other import Runner as Other  # KvtwistRunner\nclass Runner(Other): ...",
}


class BaseClassTests(SynchronousTestCase):
    def test_each_layout(self):
        (package := Path(self.mktemp()).resolve() / "project_of_runners").mkdir(parents=True)
        for name, text in FILES.items():
            (package / name).write_text(text)
        self.patch(sys, "path", [str(package.parent), *sys.path])
        for module in ("", ".own", ".ci", ".dotted", ".computed", ".missing"):
            self.assertTrue(may_extend(f"{package.name}{module}.Runner", BASE), module)
        for module in (".other", ".derived"):
            self.assertFalse(may_extend(f"{package.name}{module}.Runner", BASE), module)
        self.assertNotIn(package.name, sys.modules)

    def test_the_base_itself_and_djangos_runner(self):
        self.assertTrue(may_extend(BASE, BASE))
        self.assertFalse(may_extend("django.test.runner.DiscoverRunner", BASE))
