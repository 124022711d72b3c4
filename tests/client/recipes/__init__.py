"""Tests of `kvtwist.client.recipes`. Those of locks are in `tests.client`."""
