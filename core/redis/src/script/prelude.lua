-- The globals of a script: the libraries of Redis, and those of Lua 5.1 on top of Lua 5.4.
-- Functions in C cannot be interrupted. So those that could loop for long are replaced by ones whose steps count.
local native, keys, arguments = ...
local G = _G
local error, next, pcall, rawequal, rawget, rawlen = error, next, pcall, rawequal, rawget, rawlen
local select, setmetatable, tonumber, tostring, type, xpcall = select, setmetatable, tonumber, tostring, type, xpcall
local concat, pack, sort, unpack = table.concat, table.pack, table.sort, table.unpack
local byte, char, format, lower, rep, sub = string.byte, string.char, string.format, string.lower, string.rep, string.sub
local pack_number, unpack_number = string.pack, string.unpack
local floor, log, modf, number_type = math.floor, math.log, math.modf, math.type
local call, caught, search = native.call, native.caught, native.search

KEYS, ARGV = keys, arguments
dofile, load, loadfile, print, require, warn, string.dump, table.move = nil
string.pack, string.packsize, string.unpack = nil
_VERSION = 'Lua 5.1'
math.randomseed(native.seed)

-- Numbers

local function text(value)
  if number_type(value) == 'float' then return format('%.14g', value) end
  return value
end

-- The lowest bit stays, so that the half is rounded like the whole.
local function as_unsigned(integer) return integer < 0 and (integer >> 1 | integer & 1) * 2.0 or integer + 0.0 end

-- Whether the digits exceed 64 bits, given the number to which they have wrapped around.
local function overflows(digits, base, wrapped)
  local estimate = 0.0
  for at = 1, #digits do
    local digit = tonumber(sub(digits, at, at), base)
    if digit then estimate = estimate * base + digit end
  end
  return estimate - wrapped > 2.0 ^ 63
end

local UNUSUAL = { inf = 1 / 0, ['+inf'] = 1 / 0, ['-inf'] = -1 / 0 }

function G.tonumber(value, base)
  if base and base ~= 10 then
    local digits = tostring(text(value))
    if base == 16 and lower(sub(digits, 1, 2)) == '0x' then digits = sub(digits, 3) end
    local number = tonumber(digits, base)
    if not number then return nil end
    if sub(digits, 1, 1) == '-' then return number + 0.0 end
    number = as_unsigned(number)
    return overflows(digits, base, number) and 2.0 ^ 64 or number
  end
  local number = tonumber(value)
  -- As an integer, a text of `0x` and 16 or more digits can wrap around.
  if number and type(value) == 'string' and #value >= 18 then number = tonumber(value .. '.0') or number end
  return number and number + 0.0 or UNUSUAL[value]
end

-- Lua 5.4 would compare strings as strings.
for _, name in next, { 'max', 'min' } do
  local choose = math[name]
  math[name] = function(...)
    local values = pack(...)
    for at = 1, values.n do
      values[at] = G.tonumber(values[at]) or error('number expected, got ' .. type(values[at]), 2)
    end
    return choose(unpack(values, 1, values.n))
  end
end

local function whole(value)
  return (modf(tonumber(value) or error('number expected, got ' .. type(value), 3)))
end

local function all_whole(...)
  local values = pack(...)
  for at = 1, values.n do values[at] = values[at] and whole(values[at]) end
  return unpack(values, 1, values.n)
end

local random = math.random
function math.random(...) return random(all_whole(...)) + 0.0 end
function G.select(at, ...) return select(at == '#' and at or whole(at), ...) end

-- Integers would wrap around.
local ceil, strings = math.ceil, getmetatable('')
local function double(value) return G.tonumber(value) or error('attempt to perform arithmetic on a ' .. type(value) .. ' value', 3) end
function math.floor(value) return floor(value) + 0.0 end
function math.ceil(value) return ceil(value) + 0.0 end
function math.modf(value)
  local integer, fraction = modf(value)
  return integer + 0.0, fraction
end
function strings.__add(one, other) return double(one) + double(other) end
function strings.__sub(one, other) return double(one) - double(other) end
function strings.__mul(one, other) return double(one) * double(other) end
function strings.__unm(value) return -double(value) end

function G.tostring(value) return tostring(text(value)) end

-- In `a .. __right .. b` and `a % __right ^ b`, the marker first takes b. Nothing else runs until a follows.
local marker, right = {}, nil

local function take_right(_, operand)
  right = operand
  return marker
end

__right = setmetatable(marker, {
  __metatable = false,
  __pow = take_right,
  __concat = function(left, other)
    if rawequal(left, marker) then return take_right(left, other) end
    if type(right) == 'table' then return left .. right end
    return text(left) .. text(right)
  end,
  __mod = function(left)
    if type(right) == 'table' then return left % right end
    local dividend, divisor = double(left), double(right)
    return dividend - dividend // divisor * divisor
  end,
})

function math.pow(base, power) return base ^ power end
function math.log(value) return log(value) end
function math.log10(value) return log(value, 10) end
function math.ldexp(value, power) return value * 2.0 ^ whole(power) end
function math.cosh(value) return (math.exp(value) + math.exp(-value)) / 2 end
function math.sinh(value) return (math.exp(value) - math.exp(-value)) / 2 end
function math.tanh(value) return 1 - 2 / (math.exp(2 * value) + 1) end
math.mod, math.atan2 = math.fmod, math.atan

function math.frexp(value)
  if value == 0 or value - value ~= 0 then return value, 0 end
  local power = floor(log(math.abs(value), 2))
  -- The logarithm may have been rounded up.
  if math.abs(value) < 2.0 ^ power then power = power - 1 end
  return value / 2.0 ^ power / 2, power + 1
end

-- Errors

local function finish(ok, ...)
  if ok then return true, ... end
  local failure = caught((...))
  return false, type(failure) == 'table' and rawget(failure, 'err') or failure
end

function G.pcall(...) return finish(pcall(...)) end

function G.xpcall(body, handler)
  local results = pack(finish(pcall(body)))
  if results[1] then return unpack(results, 1, results.n) end
  return false, handler(results[2])
end

-- Tables

-- Finalizers, `__close` and weak tables cause work that no hook can end. A script could add them to a metatable later,
-- so tables get a private copy with the harmless events. Only `__index` follows later changes, as classes need.
local EVENTS = {
  '__add', '__call', '__div', '__eq', '__le', '__lt', '__metatable', '__mul', '__newindex',
  '__pow', '__sub', '__tostring', '__unm',
}
local getmetatable = getmetatable

function G.setmetatable(target, meta)
  if type(meta) ~= 'table' then return setmetatable(target, meta) end
  if rawget(meta, '__gc') ~= nil then error('__gc is not available', 2) end
  local copy = { [EVENTS] = meta }
  for _, event in next, EVENTS do copy[event] = rawget(meta, event) end
  for _, event in next, { '__concat', '__mod' } do
    local own = rawget(meta, event)
    copy[event] = own and function(left, other)
      if rawequal(other, marker) then other = right end
      return own(left, other)
    end
  end
  function copy.__index(own, key)
    local index = rawget(meta, '__index')
    if type(index) == 'function' then return index(own, key) end
    return index and index[key]
  end
  return setmetatable(target, copy)
end

function G.getmetatable(target)
  if type(target) == 'string' then return { __index = string } end
  local copy = getmetatable(target)
  return type(copy) == 'table' and rawget(copy, EVENTS) or copy
end

function G.collectgarbage() return 0 end
gcinfo = collectgarbage

-- In Redis, a function in C has room for this many arguments and results.
local STACK_MAX = 8000

function G.unpack(...)
  local list, first, last = ...
  first, last = whole(first or 1), last and whole(last) or rawlen(list)
  if last - first + 1.0 + select('#', ...) > STACK_MAX then error('too many results to unpack', 2) end
  return unpack(list, first, last)
end
table.unpack = G.unpack

table.getn = rawlen

function table.foreach(list, visit)
  for key, value in next, list do
    local result = visit(key, value)
    if result ~= nil then return result end
  end
end

function table.maxn(list)
  local highest = 0
  for key in next, list do
    if type(key) == 'number' and key > highest then highest = key end
  end
  return highest
end

function table.insert(list, ...)
  local length, at, value = rawlen(list), ...
  if select('#', ...) == 1 then at, value = length + 1, at else at = whole(at) end
  for from = length, at, -1 do list[from + 1] = list[from] end
  list[at] = value
end

function table.remove(list, at)
  local length = rawlen(list)
  at = at and whole(at) or length
  if at < 1 or at > length then return end
  local value = list[at]
  for to = at, length - 1 do list[to] = list[to + 1] end
  list[length] = nil
  return value
end

function table.concat(list, separator, first, last)
  local parts, count = {}, 0
  for at = whole(first or 1), whole(last or rawlen(list)) do
    count = count + 1
    parts[count] = text(rawget(list, at))
  end
  return concat(parts, text(separator), 1, count)
end

function table.sort(list, before)
  sort(setmetatable({}, { __index = list, __newindex = list, __len = function() return rawlen(list) end }),
    function(one, other)
      if before then return before(one, other) end
      return one < other
    end)
end

-- Strings

for _, name in next, { 'len', 'lower', 'reverse', 'upper' } do
  local own = string[name]
  string[name] = function(subject, ...) return own(text(subject), ...) end
end

function string.byte(subject, first, last) return byte(text(subject), whole(first or 1), last and whole(last)) end
function string.char(...) return char(all_whole(...)) end

function string.rep(part, count)
  if part == '' then return '' end
  local result = rep(text(part), whole(count))
  native.check()
  return result
end

function string.sub(subject, first, last) return sub(text(subject), whole(first), last and whole(last)) end

function string.find(subject, pattern, first, plain)
  return search(text(subject), text(pattern), first and whole(first), plain)
end

local function captures(subject, first, last, ...)
  if not first then return nil end
  if select('#', ...) == 0 then return sub(subject, first, last) end
  return ...
end

function string.match(subject, pattern, first)
  subject = text(subject)
  return captures(subject, search(subject, text(pattern), first and whole(first)))
end

function string.gmatch(subject, pattern)
  subject, pattern = tostring(text(subject)), text(pattern)
  if sub(pattern, 1, 1) == '^' then pattern = '%' .. pattern end
  local at = 1
  local function advance(first, last, ...)
    at = first and (last < first and first or last) + 1 or #subject + 2
    return captures(subject, first, last, ...)
  end
  return function()
    if at <= #subject + 1 then return advance(search(subject, pattern, at)) end
  end
end

local function expand(template, matched, ...)
  local parts, at = {}, 1
  while true do
    local percent = search(template, '%', at, true)
    if not percent or percent == #template then return concat(parts) .. sub(template, at) end
    local escaped = sub(template, percent + 1, percent + 1)
    local number = tonumber(escaped)
    if number and number > select('#', ...) then error('invalid capture index', 3) end
    parts[#parts + 1] = sub(template, at, percent - 1) .. (number and select(number + 1, matched, ...) or escaped)
    at = percent + 2
  end
end

local function replace(replacement, matched, ...)
  if type(replacement) == 'table' then return text(replacement[(...)]) or matched end
  if type(replacement) == 'function' then return text((replacement(...))) or matched end
  return expand(tostring(text(replacement)), matched, ...)
end

function string.gsub(subject, pattern, replacement, most)
  subject, pattern, most = tostring(text(subject)), text(pattern), most and whole(most)
  if sub(pattern, 1, 1) == '^' and (not most or most > 1) then most = 1 end
  local parts, copied, at, count = {}, 0, 1, 0
  while at <= #subject + 1 and (not most or count < most) do
    local found = pack(search(subject, pattern, at))
    local first, last = found[1], found[2]
    if not first then break end
    local new = replace(replacement, sub(subject, first, last), captures(subject, unpack(found, 1, found.n)))
    parts[#parts + 1] = sub(subject, copied + 1, first - 1) .. new
    copied, at, count = last, (last < first and first or last) + 1, count + 1
  end
  return concat(parts) .. sub(subject, copied + 1), count
end

function string.format(template, ...)
  local values, at, from = pack(...), 0, 1
  while true do
    local _, last, kind = search(template, '%%[^%a%%]*(.)', from)
    if not last then return format(template, unpack(values, 1, values.n)) end
    from = last + 1
    if kind ~= '%' then
      at = at + 1
      if kind == 's' then values[at] = text(values[at]) end
      if kind == 'q' then values[at] = text(values[at]) .. '' end
      if search('cdiouxX', kind, 1, true) then values[at] = whole(values[at]) end
    end
  end
end

-- The libraries of Redis

-- As in Redis, the sum rounds to even, and leaves the result in the lowest bits of a double.
local function tobit(value)
  return (unpack_number('<i4', pack_number('<d', value + 0x1.8p52)))
end

local function unsigned(value) return tobit(value) & 0xFFFFFFFF end

-- A script gets doubles, because integers would wrap around.
local function signed(value) return tobit(value) + 0.0 end

local function folding(combine)
  return function(result, ...)
    local values = pack(...)
    for at = 1, values.n do result = combine(tobit(result), tobit(values[at])) end
    return signed(result)
  end
end

local function rotate(value, count)
  return signed((unsigned(value) << (count & 31) | unsigned(value) >> (-count & 31)) & 0xFFFFFFFF)
end

bit = {
  tobit = signed,
  band = folding(function(one, other) return one & other end),
  bor = folding(function(one, other) return one | other end),
  bxor = folding(function(one, other) return one ~ other end),
  bnot = function(value) return signed(~tobit(value)) end,
  lshift = function(value, count) return signed(unsigned(value) << (tobit(count) & 31) & 0xFFFFFFFF) end,
  rshift = function(value, count) return signed(unsigned(value) >> (tobit(count) & 31)) end,
  arshift = function(value, count) return signed(tobit(value) // (1 << (tobit(count) & 31))) end,
  rol = function(value, count) return rotate(value, tobit(count)) end,
  ror = function(value, count) return rotate(value, -tobit(count)) end,
  bswap = function(value) return signed(unpack_number('<i4', pack_number('>i4', tobit(value)))) end,
  tohex = function(value, digits)
    digits = tobit(digits or 8)
    return digits == 0 and '' or sub(format(digits < 0 and '%08X' or '%08x', unsigned(value)), -math.abs(digits))
  end,
}

local SIZES = { b = 1, h = 2, i = 4, l = 8, t = 8, f = 4, d = 8, x = 1, c = 1, s = 0 }

-- Calls a function for each field in a format of `struct`. It gets the letter, the size, the bytes of padding before
-- the field, and for a number its format in Lua 5.4. It returns the field's bytes. The result is the final offset.
local function each_field(layout, offset, visit)
  local order, widest, at = '<', 1, 1
  while at <= #layout do
    local _, last, letter, digits = search(layout, '^([!ciI])(%d*)', at)
    letter, at = letter or sub(layout, at, at), (last or at) + 1
    local kind = lower(letter)
    local size = tonumber(digits or '') or SIZES[kind]
    if letter == '<' or letter == '>' then
      order = letter
    elseif letter == '!' then
      widest = size or 8
    elseif search('bBhHiIlLTfdxcs', letter, 1, true) then
      if kind == 'i' and (size < 1 or size > 16) then error('an integer has 1 to 16 bytes', 3) end
      local padding = (kind == 'c' or size == 0) and 0 or -offset % (size < widest and size or widest)
      local number = (kind == 'f' or kind == 'd') and kind or (kind == letter and 'i' or 'I') .. size
      offset = offset + padding + visit(letter, size, padding, order .. number)
    elseif letter ~= ' ' then
      error("invalid format option '" .. letter .. "'", 3)
    end
  end
  return offset
end

struct = {}

function struct.size(layout)
  return each_field(layout, 0, function(letter, size)
    return size == 0 and error('options "s" and "c0" have undefined sizes', 0) or size
  end)
end

function struct.pack(layout, ...)
  local values, taken, parts = { ... }, 0, {}
  each_field(layout, 0, function(letter, size, padding, number)
    local part = '\0'
    if letter ~= 'x' then
      taken = taken + 1
      part = values[taken]
    end
    if letter == 's' then
      part = text(part) .. '\0'
    elseif letter == 'c' then
      part = sub(text(part), 1, size > 0 and size or -1)
      if #part < size then error('string too short', 0) end
    elseif letter == 'f' or letter == 'd' then
      part = pack_number(number, part)
    elseif letter ~= 'x' then
      -- Only the lowest bytes count.
      part = whole(part)
      local all = pack_number(sub(number, 1, 1) .. 'i16', part < 2 ^ 63 and part or part - 2 ^ 64)
      part = sub(number, 1, 1) == '<' and sub(all, 1, size) or sub(all, -size)
    end
    parts[#parts + 1] = rep('\0', padding) .. part
    return #part
  end)
  return concat(parts)
end

function struct.unpack(layout, data, first)
  local values, at = {}, floor(first or 1)
  each_field(layout, at - 1, function(letter, size, padding, number)
    at = at + padding
    if letter == 's' then
      size = (search(data, '\0', at, true) or error('unfinished string in data', 0)) - at + 1
    elseif letter == 'c' and size == 0 then
      size = floor(tonumber(values[#values]) or error("format 'c0' needs a previous size", 0))
      values[#values] = nil
    end
    if at < 1 or size < 0 or size > #data - at + 1 then error('data string too short', 0) end
    if letter == 's' or letter == 'c' then
      values[#values + 1] = sub(data, at, at + size - (letter == 's' and 2 or 1))
    elseif letter ~= 'x' then
      local value = unpack_number(number, data, at)
      values[#values + 1] = sub(number, 2, 2) == 'I' and as_unsigned(value) or value + 0.0
    end
    at = at + size
    return size
  end)
  values[#values + 1] = at + 0.0
  return unpack(values)
end

cjson = { encode = native.encode, decode = native.decode, null = native.null }
cmsgpack = { pack = native.pack, unpack = native.unpack }

redis = {
  pcall = call,
  sha1hex = function(value) return native.sha1hex(text(value)) end,
  setresp = function(version) native.setresp(version) end,
  status_reply = function(status) return { ok = status } end,
  log = function() end,
  set_repl = function() end,
  replicate_commands = function() return true end,
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  REDIS_VERSION = '7.0.15', REDIS_VERSION_NUM = 0x07000F,
}

function redis.call(...)
  local reply = call(...)
  if type(reply) == 'table' and reply.err then error(reply) end
  return reply
end

function redis.error_reply(message)
  if sub(message, 1, 1) == '-' then message = sub(message, 2) end
  return { err = search(message, ' ', 1, true) and message or 'ERR ' .. message }
end

setmetatable(G, {
  __metatable = false,
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
  __newindex = function() error('Attempt to modify a readonly table', 2) end,
})

-- Returns whether the script has ended well, and its result or its error.
return function(script)
  local ok, result = xpcall(script, native.handler)
  if ok then return true, result end
  result = caught(result)
  if type(result) == 'table' and type(rawget(result, 'err')) == 'string' then return false, rawget(result, 'err') end
  return false, 'ERR ' .. (type(result) == 'table' and 'unknown error' or tostring(text(result)))
end
