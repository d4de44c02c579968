-- Reads the state of locks on a node, without changing anything.
--
--   KEYS   the keys of locks; then the other keys that the script reads, unless the user may not declare them
--   ARGV   the table of counters; then for each lock, the number of its cell and the backup of its mark
--
-- Returns nine entries for each key: 0 if there is none, 1 for a string, 2 for other data; the beginning of the string, or the group; for how
-- many ms more it lives (-1: for ever); its counter key's value, or an empty string; for how many ms more that key lives; the mark of
-- the last period that is done, or an empty string; the term that the holder has proclaimed, or an empty string; its cell; its notes, or
-- an empty string. A counter, mark, term or table of an unknown format is "?".

local GROUP = '^v2 group '

-- Returns the first bytes of a string, a whole group, or false for another type. GETRANGE avoids reading large values; GET is the fallback.
local function beginning(key)
  local value = redis.pcall('GETRANGE', key, 0, 63)
  local is_group = type(value) == 'string' and value:find(GROUP)
  if is_group or type(value) == 'table' and not value.err:find('^WRONGTYPE') then value = redis.pcall('GET', key) end
  if type(value) == 'table' and value.err:find('^WRONGTYPE') then return false end
  return value or ''
end

-- Returns the key's value if it matches the pattern and has no number longer than `digits`; '' if it is missing or may not be read; '?' for
-- other data.
local function matching(key, pattern, digits)
  local value = redis.pcall('GET', key)
  if type(value) == 'table' then return value.err:find('^WRONGTYPE') and '?' or '' end
  return not value and '' or #value <= 52 and not value:find(('%d'):rep(digits + 1)) and value:match(pattern) or '?'
end

-- The table is read once for all keys, and with GET, because +bitfield and +getrange are optional rights.
local cells = redis.pcall('GET', ARGV[1]) or ''

-- Returns a cell; 0 if the table is missing or may not be read; '?' for other data.
local function cell(number)
  if type(cells) == 'table' then return cells.err:find('^WRONGTYPE') and '?' or 0 end
  local value = (cells:byte(8 * number + 2) or 0) % 32
  for place = 8 * number + 3, 8 * number + 8 do value = value * 256 + (cells:byte(place) or 0) end
  return value
end

local TERM = '^' .. ('[%x-]'):rep(36) .. ('%d'):rep(16) .. '$'

local answer = {}
for i = 1, (#ARGV - 1) / 2 do
  local key = KEYS[i]
  local n, counter = 9 * i - 9, key .. '#fence'
  local value, left = beginning(key), redis.call('PTTL', key)
  if type(value) == 'table' then return value end
  local kind = left == -2 and 0 or value and 1 or 2
  local count = matching(counter, '^%-?%d+$', 16)
  answer[n + 1], answer[n + 2], answer[n + 3] = kind, kind == 1 and value:sub(1, value:find(GROUP) and 65536 or 64) or '', left
  answer[n + 4], answer[n + 5] = count, count ~= '' and redis.call('PTTL', counter) or -2
  answer[n + 6] = matching(key .. '#done', TEXT_MARK_PATTERN, LIMIT_MARK_DIGITS)
  if answer[n + 6] == '' then answer[n + 6] = require('marks').read(key .. '#done', ARGV[2 * i + 1]) or '' end
  local term = matching(key .. '#term', TERM, 52)
  answer[n + 7] = term == '?' and term or term:sub(1, 36) == value and term:sub(37) or ''
  answer[n + 8] = cell(tonumber(ARGV[2 * i]))
  local notes = kind == 1 and redis.pcall('GET', key .. '#notes#views')
  answer[n + 9] = type(notes) == 'string' and #notes <= 65536 and notes or ''
end
return answer
