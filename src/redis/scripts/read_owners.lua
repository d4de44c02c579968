-- Reads the owners and the completion marks of many locks, without changing anything.
--
--   KEYS   the keys of locks; then the key of each lock's mark
--
-- Returns three entries for each lock: its key's remaining TTL in milliseconds; the beginning of that key's value, or nil if there is no
-- key; and its mark, or nil for anything that inspect.lua would not take for a mark.

-- An owner token has 36 bytes, so one more shows whether the value is longer than a token.
local LAST_OWNER_BYTE = '36'
local MOST_MARK_BYTES = 2 * LIMIT_MARK_DIGITS + #TEXT_MARK_SEPARATOR
local TOO_MANY_DIGITS = ('%d'):rep(LIMIT_MARK_DIGITS + 1)
local MISSING_KEY = -2

local function is_mark(value)
  return value and #value <= MOST_MARK_BYTES and value:find(TEXT_MARK_PATTERN) and not value:find(TOO_MANY_DIGITS)
end

local locks = #KEYS / 2
-- For a user without +mget, all marks look missing. The client then finds their keys with EXISTS, and runs inspect.lua for those locks.
local marks = redis.pcall('MGET', unpack(KEYS, locks + 1))

local answer = {}
for i = 1, locks do
  local remaining = redis.call('PTTL', KEYS[i])
  answer[3 * i - 2] = remaining
  answer[3 * i - 1] = remaining ~= MISSING_KEY and redis.pcall('GETRANGE', KEYS[i], '0', LAST_OWNER_BYTE)
  answer[3 * i] = is_mark(marks[i]) and marks[i] or false
end
return answer
