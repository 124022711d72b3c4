"""The commands that work on a `kvtwist.proxies.redis.view.View`. `declaration` lists them.

Each is a function of the view and its arguments, in which keys have their prefix already. It may
run several times, and raises an `Error` before it changes anything. Replies and the texts of errors
are those of Redis 7.0.
"""
