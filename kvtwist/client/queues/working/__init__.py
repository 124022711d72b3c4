"""Gives jobs to the program: ``take`` and ``work``."""
