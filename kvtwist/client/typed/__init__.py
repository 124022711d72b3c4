"""Typed views, whose keys are text and whose values are objects stored as JSON.

They are written once for all three clients, and call only the clients' public methods.
"""
