"""Marks each test with its group. Without a path or ``-m``, pytest runs those of ``make test``."""

from unittest import TestCase

import pytest

from tests.groups import DEFAULT, GROUPS, group_of, recorded


def pytest_configure(config):
    for group in GROUPS:
        config.addinivalue_line("markers", f"{group}: a group of tests/groups.py")
    if config.args_source != pytest.Config.ArgsSource.ARGS and not config.option.markexpr:
        config.option.markexpr = " or ".join(DEFAULT)


def pytest_report_header(config):
    return [f"groups: {config.option.markexpr}"] if config.option.markexpr else []


@pytest.hookimpl(tryfirst=True)  # before pytest applies -m
def pytest_collection_modifyitems(items):
    slow = recorded()
    for item in items:
        case = getattr(item, "cls", None)
        name = f"{case.__module__}.{case.__qualname__}.{item.name}" if case else item.nodeid
        item.add_marker(group_of(name, slow))


@pytest.fixture(autouse=True)
def _leave_the_checkout(request, monkeypatch, tmp_path_factory):
    """Trial's ``mktemp`` makes its files in the working directory."""
    if isinstance(request.instance, TestCase):
        monkeypatch.chdir(tmp_path_factory.getbasetemp())
