"""Admission control: how much work a node begins for its clients."""
