-- Returns the function that runs one script, in a Lua state that is not used again.
-- The script's globals are `env`. Nothing in it leads to the real ones.

local python, null, bytes_max, limit_memory, unlimit_memory = ...

local env = {}
for name in ([[_VERSION assert collectgarbage coroutine error gcinfo getmetatable ipairs math next
  pairs rawequal rawget rawset select setmetatable string table tonumber tostring type xpcall]]):gmatch("%S+") do
  env[name] = _G[name]
end
env._G = env
string.dump = nil

-- Lua 5.1 overflows an integer for a wider range.
function env.unpack(list, first, last)
  first, last = tonumber(first or 1), tonumber(last or #list)
  if not (math.abs(first) < 2^30 and math.abs(last) < 2^30) then
    error("too many results to unpack", 2)
  end
  return unpack(list, first, last)
end

-- A function of Python returns its result, or nil and an error. Its exceptions are Python objects,
-- which a script must never get. And no allocation may fail while it runs: Lua would jump over
-- Python's frames.
local function unlimited(call, ...)
  unlimit_memory()
  return call(...)
end

local function bridge(name)
  local call = python[name]
  return function(...)
    local has_returned, result, problem = pcall(unlimited, call, ...)
    limit_memory()
    if not has_returned or collectgarbage("count") * 1024 > bytes_max then
      error("not enough memory", 0)
    end
    if problem then error(problem, 2) end
    return result
  end
end

local function reply_of(field, complete)
  return function(text)
    if type(text) ~= "string" then return { err = "ERR wrong number or type of arguments" } end
    return { [field] = complete(text) }
  end
end

local function with_code(text)
  text = text:gsub("^%-", "")
  return text:find(" ", 1, true) and text or "ERR " .. text
end

local command = bridge("command")
env.redis = {
  call = function(...)
    local reply = command(...)
    if type(reply) == "table" and reply.err then error(reply) end
    return reply
  end,
  pcall = command,
  error_reply = reply_of("err", with_code),
  status_reply = reply_of("ok", tostring),
  sha1hex = bridge("sha1hex"),
  log = bridge("log"),
  setresp = function(version)
    if version ~= 2 then error("kvtwist runs scripts with RESP version 2 only", 2) end
  end,
  replicate_commands = function() return true end,
  REDIS_VERSION = "7.0.15", REDIS_VERSION_NUM = 0x07000f,
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
}
env.cjson = { encode = bridge("encode"), decode = bridge("decode"), null = null }

local function with_plain_error(has_returned, first, ...)
  if not has_returned and type(first) == "table" and type(rawget(first, "err")) == "string" then
    return false, first.err
  end
  return has_returned, first, ...
end
function env.pcall(...) return with_plain_error(pcall(...)) end

local function describe(problem)
  local text = type(problem) == "table" and rawget(problem, "err")
  if type(text) ~= "string" then text = "ERR " .. tostring(problem) end
  for level = 2, 20 do
    local frame = debug.getinfo(level, "Sl")
    if frame and frame.source == "@user_script" then return { text, frame.currentline } end
  end
  return { text }  -- a tail call leaves no frame
end

-- Returns "syntax" and a message, "error" and what `describe` says, or "reply" and the result.
return function(source, keys, arguments)
  limit_memory()
  local script, problem = loadstring(source, "@user_script")
  unlimit_memory()
  if not script then return "syntax", problem end
  if not keys then return "reply", nil end
  env.KEYS, env.ARGV = keys, arguments
  setmetatable(env, {
    __index = function(_, name)
      error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
    __newindex = function() error("Attempt to modify a readonly table", 2) end,
  })
  limit_memory()
  local has_returned, result = xpcall(setfenv(script, env), describe)
  unlimit_memory()
  return has_returned and "reply" or "error", result
end
