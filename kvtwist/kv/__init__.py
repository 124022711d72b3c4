"""The machinery under the client and its recipes. Begin with `kvtwist.kv.kv`."""
