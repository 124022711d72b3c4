"""Calls that go to several nodes or to a chosen one: bulk calls, pages of scans, and commands."""
