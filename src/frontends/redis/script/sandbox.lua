-- Prepares a Lua state for scripts. It removes the functions that do I/O or escape the limits, and wraps those that
-- could run for long in C, where they can't be interrupted. `host` has the functions of sandbox.rs.
--
-- No script reaches a table of this file. Each run gets its own globals, and its own copy of each library that it uses.
local host = ...
local error, pcall, rawset, select, tonumber, tostring, type = error, pcall, rawset, select, tonumber, tostring, type
local search, sub, rep, concat = host.search, string.sub, string.rep, table.concat
local unpack, sort, insert, remove = unpack, table.sort, table.insert, table.remove
-- More entries than a table can have within the memory limit.
local INDEX_MAX = 2 ^ 22

load, loadstring, loadfile, dofile, print, coroutine, newproxy = nil
collectgarbage, gcinfo, getfenv, setfenv, string.dump, string.gfind = nil

local function convert_error(ok, ...)
  if ok then return ok, ... end
  return false, host.caught((...))
end
function _G.pcall(...) return convert_error(pcall(...)) end

-- Lua's own `xpcall` would call the handler while the limits aren't checked.
local function call_handler(handler, ok, ...)
  if ok then return ok, ... end
  return false, (handler(host.caught((...))))
end
function xpcall(func, handler) return call_handler(handler, pcall(func)) end

local function check_index(index)
  index = tonumber(index)
  if not (index and index >= -INDEX_MAX and index <= INDEX_MAX) then error('position out of bounds', 3) end
  return index
end
function _G.unpack(list, from, to) return unpack(list, check_index(from or 1), check_index(to or #list)) end
function table.remove(list, ...) check_index(#list) return remove(list, ...) end
function table.insert(list, ...)
  check_index(#list)
  if select('#', ...) == 2 then check_index((...)) end
  return insert(list, ...)
end
local function ascending(a, b) return a < b end
function table.sort(list, comparator) return sort(list, comparator or ascending) end
function string.rep(text, times) return text == '' and '' or rep(text, times) end

-- `search` returns the first and last position of a match, followed by its captures.
local function captures(text, first, last, ...)
  if not first then return nil end
  if select('#', ...) == 0 then return sub(text, first, last) end
  return ...
end
string.find = search
function string.match(text, pattern, from) return captures(text, search(text, pattern, from)) end

function string.gmatch(text, pattern)
  local from, len = 1, #tostring(text)
  if sub(pattern, 1, 1) == '^' then pattern = '%' .. pattern end
  local function advance(first, last, ...)
    from = not first and len + 2 or last < first and first + 1 or last + 1
    return captures(text, first, last, ...)
  end
  return function()
    if from <= len + 1 then return advance(search(text, pattern, from)) end
  end
end

local function expand(template, full_match, ...)
  local parts, from, groups = {}, 1, { ... }
  for position, escaped in string.gmatch(template, '()%%(.)') do
    local number = tonumber(escaped)
    parts[#parts + 1] = sub(template, from, position - 1)
    parts[#parts + 1] = not number and escaped or number == 0 and full_match or groups[number] or error('invalid capture index', 0)
    from = position + 2
  end
  return concat(parts) .. sub(template, from)
end

local function replace_match(text, replacement, first, last, ...)
  if not first then return nil end
  local full_match, substitute = sub(text, first, last), nil
  if type(replacement) == 'function' then substitute = replacement(captures(text, first, last, ...))
  elseif type(replacement) == 'table' then substitute = replacement[captures(text, first, last, ...)]
  else substitute = expand(replacement, full_match, captures(text, first, last, ...)) end
  return first, last, substitute or full_match
end

function string.gsub(text, pattern, replacement, limit)
  local parts, count, from, copied, len = {}, 0, 1, 0, #tostring(text)
  limit = tonumber(limit) or len + 1
  if sub(pattern, 1, 1) == '^' and limit > 1 then limit = 1 end
  while count < limit and from <= len + 1 do
    local first, last, substitute = replace_match(text, replacement, search(text, pattern, from))
    if not first then break end
    parts[#parts + 1] = sub(text, copied + 1, first - 1)
    parts[#parts + 1] = substitute
    count, copied, from = count + 1, last, last < first and first + 1 or last + 1
  end
  return concat(parts) .. sub(text, copied + 1), count
end

cjson = { encode = host.encode, decode = host.decode, null = host.null }
local sha1hex = host.sha1hex
local function status_reply(text) return { ok = text } end
local function error_reply(text)
  if sub(text, 1, 1) == '-' then text = sub(text, 2) end
  return { err = search(text, ' ', 1, true) and text or 'ERR ' .. text }
end
local function replicate_commands() return true end
-- A script may run several times, so its log lines would be misleading.
local function log() end
getmetatable('').__metatable = false

local templates, libraries = _G, {}

local function copy_global(globals, name)
  local value = templates[name]
  if value == nil then value = libraries[name] or host.open_library(name) end
  if value == nil then
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  elseif name == '_G' then
    value = rawset(globals, name, globals)
    for other in next, templates do local _ = globals[other] end
  elseif type(value) == 'table' then
    local template = value
    libraries[name], value = template, {}
    for key, member in next, template do value[key] = member end
  end
  return rawset(globals, name, value)[name]
end

local protection = {
  __index = copy_global,
  __newindex = function() error('Attempt to modify a readonly table', 2) end,
  __metatable = false,
}

-- Returns the globals for one run. Nearly every script uses `redis`, and a constructor is cheaper than a copy.
return function(keys, arguments, redis_call, redis_pcall)
  local redis = {
    call = redis_call, pcall = redis_pcall, sha1hex = sha1hex, status_reply = status_reply, error_reply = error_reply,
    replicate_commands = replicate_commands, log = log, LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  }
  return setmetatable({ KEYS = keys, ARGV = arguments, redis = redis }, protection)
end
