-- Reads the records of scheduled jobs, without changing anything.
--
--   KEYS   the records
--   ARGV   any word, if the caller also wants the time that each record has left
--
-- Returns 0, because no reply's list may begin with stored text (T17). Then for each key its value, nil if there is none, or "?" for data
-- that cannot be a record. If wanted, the PTTL of each key follows all the values.

local MOST_BYTES = 2048

local answer = { 0 }
for i, key in ipairs(KEYS) do
  local value = redis.pcall('GET', key)
  if type(value) == 'table' and not value.err:find('^WRONGTYPE') then return value end
  if type(value) == 'table' or value and #value > MOST_BYTES then value = '?' end
  answer[i + 1] = value
end
if ARGV[1] then
  for i, key in ipairs(KEYS) do
    answer[#KEYS + i + 1] = redis.call('PTTL', key)
  end
end
return answer
