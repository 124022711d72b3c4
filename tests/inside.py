"""The parts of a running node, for white-box tests."""

from __future__ import annotations

from kvtwist.wire.commands import OpenBackup


def router_of(node):
    return node._parts.assembly.router


def tallies_of(node):
    return node._parts.tallies


def partitions_of(node):
    return router_of(node).partitions


def handshake_of(node):
    return node._parts.assembly.shared.handshakes.own()


def controller_of(node):
    return partitions_of(node)._host.on_tick.__self__


def backups_of(node):
    return node._parts.assembly.responders[OpenBackup].__self__


def asker_of(node):
    return node._parts.asker
