"""Lua scripts. They run in a process of their own, because nothing else can stop Lua's C functions,
such as a pattern match, and so that a script stalls no other command.

`scripts` and `process` are the proxy's side; `worker`, `sandbox` and `cjson` run in that process.
`messages` has what they tell each other.
"""
