"""Typed views."""
