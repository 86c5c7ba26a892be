-- Prepares a new state of Lua for one script. It removes what reaches the world or escapes the limits, and wraps the
-- functions that could stay in C for long, where nothing stops them. `host` has the functions of sandbox.rs.
local host = ...
local error, pcall, select, tonumber, tostring, type = error, pcall, select, tonumber, tostring, type
local search, sub, rep, concat = host.search, string.sub, string.rep, table.concat
local unpack, sort, insert, remove = unpack, table.sort, table.insert, table.remove
-- More places than a table can fill within the limit of memory.
local PLACES_MAX = 2 ^ 22

load, loadstring, loadfile, dofile, print, coroutine, newproxy = nil
collectgarbage, gcinfo, getfenv, setfenv, string.dump, string.gfind = nil

local function caught(ok, ...)
  if ok then return ok, ... end
  return false, host.caught((...))
end
function _G.pcall(...) return caught(pcall(...)) end

-- Lua's own calls the handler while the limits aren't checked.
local function handled(handler, ok, ...)
  if ok then return ok, ... end
  return false, (handler(host.caught((...))))
end
function xpcall(work, handler) return handled(handler, pcall(work)) end

local function near(place)
  place = tonumber(place)
  if not (place and place >= -PLACES_MAX and place <= PLACES_MAX) then error('position out of bounds', 3) end
  return place
end
function _G.unpack(list, from, to) return unpack(list, near(from or 1), near(to or #list)) end
function table.remove(list, ...) near(#list) return remove(list, ...) end
function table.insert(list, ...)
  near(#list)
  if select('#', ...) == 2 then near((...)) end
  return insert(list, ...)
end
local function ascending(a, b) return a < b end
function table.sort(list, before) return sort(list, before or ascending) end
function string.rep(text, times) return text == '' and '' or rep(text, times) end

-- `search` gives the first and the last place of a match, and then its captures.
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

local function filled(template, whole, ...)
  local parts, from, found = {}, 1, { ... }
  for at, sign in string.gmatch(template, '()%%(.)') do
    local number = tonumber(sign)
    parts[#parts + 1] = sub(template, from, at - 1)
    parts[#parts + 1] = not number and sign or number == 0 and whole or found[number] or error('invalid capture index', 0)
    from = at + 2
  end
  return concat(parts) .. sub(template, from)
end

local function replaced(text, by, first, last, ...)
  if not first then return nil end
  local whole, new = sub(text, first, last), nil
  if type(by) == 'function' then new = by(captures(text, first, last, ...))
  elseif type(by) == 'table' then new = by[captures(text, first, last, ...)]
  else new = filled(by, whole, captures(text, first, last, ...)) end
  return first, last, new or whole
end

function string.gsub(text, pattern, by, most)
  local parts, count, from, copied, len = {}, 0, 1, 0, #tostring(text)
  most = tonumber(most) or len + 1
  if sub(pattern, 1, 1) == '^' and most > 1 then most = 1 end
  while count < most and from <= len + 1 do
    local first, last, new = replaced(text, by, search(text, pattern, from))
    if not first then break end
    parts[#parts + 1] = sub(text, copied + 1, first - 1)
    parts[#parts + 1] = new
    count, copied, from = count + 1, last, last < first and first + 1 or last + 1
  end
  return concat(parts) .. sub(text, copied + 1), count
end

cjson = { encode = host.encode, decode = host.decode, null = host.null }
redis = {
  call = host.call, pcall = host.pcall, sha1hex = host.sha1hex,
  status_reply = function(text) return { ok = text } end,
  error_reply = function(text)
    if sub(text, 1, 1) == '-' then text = sub(text, 2) end
    return { err = search(text, ' ', 1, true) and text or 'ERR ' .. text }
  end,
  replicate_commands = function() return true end,
  -- A script may run several times, so its lines would mislead.
  log = function() end,
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
}
KEYS, ARGV = host.keys, host.arguments

setmetatable(_G, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
  __newindex = function() error('Attempt to modify a readonly table', 2) end,
})
