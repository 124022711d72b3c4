"""PostgreSQL as an external engine. It needs the extra ``sql``.

`engine` has the requests, `schema` the tables and the rules of a write, `sweep` the expiry, `pool`
the connections, `hosts` their servers, and `change_log` the bytes of the changes that watchers get.
"""
