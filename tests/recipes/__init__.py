"""Tests of `kvtwist.recipes`. Those of locks are in `tests.client`."""
