"""Keys and ranges: scans, watches, transactions and updates. Begin with `kvtwist.client.kv.kv`."""
