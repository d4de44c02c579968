-- Reads the queues in KEYS, without changing anything. Returns the entries of each queue, or an empty string if it cannot be read.

-- 1,024 entries. A longer value is no queue, and could exceed the client's limit for a reply.
local LONGEST = 1024 * 39

local answer = {}
for i, key in ipairs(KEYS) do
  local value = redis.pcall('GET', key)
  local start = type(value) == 'string' and value:match('^1[ %x]*;()')
  answer[i] = start and #value - start < LONGEST and value:sub(start) or ''
end
return answer
