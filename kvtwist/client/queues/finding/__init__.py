"""Finds a job that is free and due."""
