-- Returns the function that runs one script, in a Lua state that is not used again.
-- The script's globals are `env`. Nothing in it leads to the real ones.

local python, null = ...

local env = {}
for name in ([[_VERSION assert collectgarbage coroutine error gcinfo getmetatable ipairs math next
  pairs rawequal rawget rawset select setmetatable string table tonumber tostring type unpack
  xpcall]]):gmatch("%S+") do
  env[name] = _G[name]
end
env._G = env
string.dump = nil

-- A function of Python returns its result, or nil and an error. Its exceptions are Python objects,
-- which a script must never get.
local function bridge(name)
  local call = python[name]
  return function(...)
    local has_returned, result, problem = pcall(call, ...)
    if not has_returned then error("not enough memory", 0) end
    if problem then error(problem, 2) end
    return result
  end
end

local function reply_of(field)
  return function(text)
    if type(text) ~= "string" then return { err = "ERR wrong number or type of arguments" } end
    return { [field] = text }
  end
end

local command = bridge("command")
env.redis = {
  call = function(...)
    local reply = command(...)
    if type(reply) == "table" and reply.err then error(reply) end
    return reply
  end,
  pcall = command,
  error_reply = reply_of("err"),
  status_reply = reply_of("ok"),
  sha1hex = bridge("sha1hex"),
  log = bridge("log"),
  setresp = function(version)
    if version ~= 2 then error("kvtwist runs scripts with RESP version 2 only", 2) end
  end,
  replicate_commands = function() return true end,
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
  return { text, 1 }
end

-- Returns "syntax" and a message, "error" and what `describe` says, or "reply" and the result.
return function(source, keys, arguments)
  local script, problem = loadstring(source, "@user_script")
  if not script then return "syntax", problem end
  if not keys then return "reply", nil end
  env.KEYS, env.ARGV = keys, arguments
  setmetatable(env, {
    __index = function(_, name)
      error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
    __newindex = function() error("Attempt to modify a readonly table", 2) end,
  })
  local has_returned, result = xpcall(setfenv(script, env), describe)
  return has_returned and "reply" or "error", result
end
