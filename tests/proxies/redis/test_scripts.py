"""The sandbox, and the script cache. `tests.processes.redis` has the limit of time."""

from hashlib import sha1

from twisted.logger import capturedLogs, formatEvent

from kvtwist.proxies.redis.config import Limits
from tests.proxies.redis.simulated import ProxyTestCase

SET = "redis.call('set', KEYS[1], 'changed') "
EVERYTHING = """
local seen, names = {}, {}
local function walk(name, value)
  if type(value) ~= 'table' then names[#names + 1] = name .. ':' .. type(value) return end
  if seen[value] then return end
  seen[value] = true
  for key, each in pairs(value) do walk(name .. '.' .. tostring(key), each) end
  walk(name .. '.metatable', getmetatable(value))
end
walk('', _G) walk('strings', getmetatable(''))
return names
"""


class ScriptTests(ProxyTestCase):
    def evaluate(self, source, caller=None):
        return self.ask(["EVAL", source, 1, "k"], caller)

    def test_all_that_a_script_can_reach(self):
        names = [each.decode() for each in self.evaluate(EVERYTHING)]
        self.assertEqual(
            sorted({name.partition(":")[0].split(".")[1] for name in names}),
            """ARGV KEYS _VERSION assert cjson collectgarbage coroutine error gcinfo getmetatable
            ipairs math metatable next pairs pcall rawequal rawget rawset redis select setmetatable
            string table tonumber tostring type unpack xpcall""".split(),  # noqa: SIM905
        )
        self.assertEqual([each for each in names if "userdata" in each], [".cjson.null:userdata"])
        self.assertNotIn(".string.dump:function", names)

    def test_errors_are_no_python_objects(self):
        for call in ("redis.sha1hex", "redis.log, {}", "cjson.decode, '['", "cjson.encode, type"):
            self.assertEqual(self.evaluate(f"return type(select(2, pcall({call})))"), b"string")

    def test_bytecode(self):
        for head in (b"", b"#!lua\n"):
            self.assertIn("Error compiling script", self.evaluate(head + b"\x1bLuaQ\0"))
        self.assertIn("bytecode is not allowed", self.evaluate(b"\x1bLuaQ\0"))

    def test_scripts_share_nothing(self):
        self.evaluate("rawset(_G, 'x', 1) string.upper = nil redis.call = nil")
        source = "return {('a'):upper(), type(rawget(_G, 'x')), redis.call('ping')}"
        self.assertEqual(self.evaluate(source), [b"A", b"nil", "+PONG"])

    def test_only_declared_keys(self):
        self.wait(self.kv.put("redis:1:k", "secret"))
        for call in ("'get', 'j'", "'mset', 'k', 1, 'j', 1", "'copy', 'k', 'k', 'db', 1"):
            self.assertIn("pass it in KEYS", self.evaluate(f"return redis.call({call})"))
        for call in ("'select', 1", "'keys', '*'", "'flushdb'", "'eval', 'return 1', 0"):
            self.assertIn("-ERR", self.evaluate(f"return redis.call({call})"))
        self.assert_dialogue(("DBSIZE", 0))

    def test_a_script_over_a_limit_changes_nothing(self):
        caller = self.connect(self.start(Limits(script_bytes_max=8 << 20)))
        for source, why in {
            "local t = {} for i = 1, 1e9 do t[i] = i end": "--script-bytes-max",
            "return string.rep('x', 2^24)": "--script-bytes-max",
            "local t = {string.rep('x', 2^20)} for i = 1, 9 do t = {t, t} end return t": "64 MiB",
            "for i = 1, 9 do redis.pcall('setrange', KEYS[1], 1e7, 'x') end": "64 MiB",
        }.items():
            reply = self.evaluate(SET + source, caller)
            self.assertIn("-ERR nothing was changed", reply, source)
            self.assertIn(why, reply)
            self.assert_dialogue(("GET k", None))

    def test_a_table_that_contains_itself(self):
        self.assertIn("stack limit", self.evaluate("local t = {} t[1] = t return t"))
        self.assertIn("nesting", self.evaluate("local t = {} t[1] = t return cjson.encode(t)"))

    def test_digest_of_nil(self):
        self.assertEqual(self.evaluate("return redis.sha1hex(nil)"), sha1().hexdigest().encode())

    def test_true_is_not_one(self):
        self.assertEqual(self.evaluate("return {[true] = 'x'}"), [])
        self.assertIn("a key must be", self.evaluate("return cjson.encode({'a', [true] = 'b'})"))

    def test_errors_of_any_kind(self):
        for source in (
            "error()",
            "error({})",
            "error(setmetatable({}, {__tostring = function() error({}) end}))",
            "error(setmetatable({}, {__tostring = function() return {} end}))",
            "local function f() return 1 + f() end return f()",
            "redis.setresp(3)",
            "return {unpack({1}, 0, 2147483647)}",
            "#!lua flags=no-write\nreturn 1",
            "return {map = {}}",
        ):
            self.assertEqual(self.evaluate(source)[:5], "-ERR ", source)

    def test_log(self):
        with capturedLogs() as events:
            self.evaluate("redis.log(redis.LOG_DEBUG, 'no') redis.log(redis.LOG_WARNING, 'a', 1)")
        self.assertEqual([*map(formatEvent, events)], ["a script says: a 1"])

    def test_cache(self):
        digest = sha1(b"return 7").hexdigest().encode()
        self.assert_dialogue(
            (["EVALSHA", digest, 0], "-NOSCRIPT"),
            ("SCRIPT LOAD 'return ('", "-ERR Error compiling"),
            ("SCRIPT LOAD 'return 7'", digest),
            (["EVALSHA", digest.upper(), 0], 7),
            (["SCRIPT", "EXISTS", digest, sha1(b"return (").hexdigest()], [1, 0]),
            ("SCRIPT FLUSH", "+OK"),
            (["EVALSHA", digest, 0], "-NOSCRIPT"),
        )

    def test_the_cache_forgets_what_is_not_used(self):
        sources = [b"return %d --%b" % (number, b"x" * 10**6) for number in range(10)]
        digests = [sha1(each).hexdigest() for each in sources]
        for source in sources:
            self.ask(["EVAL", source, 0])
            self.assert_dialogue((["EVALSHA", digests[0], 0], 0))
        self.assert_dialogue((["SCRIPT", "EXISTS", *digests], [1, 0, 0, *[1] * 7]))
