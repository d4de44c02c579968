-- Reads the records of scheduled jobs, without changing anything.
--
--   KEYS   the records
--
-- Returns 0, because no reply's list may begin with stored text (T17). Then for each key its value, nil if there is none, or "?" for data
-- that cannot be a record.

local MOST_BYTES = 2048

local answer = { 0 }
for i, key in ipairs(KEYS) do
  local value = redis.pcall('GET', key)
  if type(value) == 'table' and not value.err:find('^WRONGTYPE') then return value end
  if type(value) == 'table' or value and #value > MOST_BYTES then value = '?' end
  answer[i + 1] = value
end
return answer
