-- Reads the queues in KEYS, without changing anything. Returns the entries of each queue, or an empty string if it cannot be read.

local queues, answer = require('queue'), {}
for i, key in ipairs(KEYS) do
  local queue = queues.decode(key, redis.pcall('GET', key))
  -- A longer value is no queue, and could exceed the client's limit for a reply.
  answer[i] = queue and queue.length <= LIMIT_WAITERS and queue.entries or ''
end
return answer
