-- Reads and writes what a change of the set of nodes needs (N).
--
--   KEYS   the node's record; the lists of nodes in use
--   ARGV   the 34 characters that the record begins with; the operation; its arguments
--
--   state    Takes nothing, or the state that was read and a new one. The state is the record after its first line. Returns the
--            state as it is now, the time in microseconds, and the ms until all registrations have ended.
--   export   Takes a cursor and a pattern. Returns the next cursor, the counters, the marks as key, value, ms to live (-1: no
--            expiry), and the time in seconds.
--   import   Takes marks in that form. A stored mark that ends no earlier stays. On a node that may evict, marks get no expiry:
--            volatile policies would evict them.
--
-- Returns -4 if the node has another incarnation. Fails with "FORMAT" and the key if a counter or a mark cannot be read.

local record, operation = redis.call('GET', KEYS[1]), ARGV[2]
if not record or record:sub(1, 34) ~= ARGV[1] then return -4 end

if operation == 'state' then
  local first_line, state = record:match('^([^\n]*)(.*)$')
  if state == ARGV[3] then
    state = ARGV[4]
    redis.call('SET', KEYS[1], first_line .. state)
  end
  local time = redis.call('TIME')
  return { state, time[1] * 1000000 + time[2], math.max(redis.call('PTTL', KEYS[2]), 0) }
end

-- A pattern, and the most digits of a number in it.
local COUNTER, MARK = { '^%-?%d+$', 16 }, { '^%d+:%d+$', 15 }

-- Returns a key's value, or '' if there is none; nil if it does not match. Fails if the key may not be read: a counter must not
-- be overlooked.
local function text(key, format)
  local value = redis.pcall('GET', key)
  if type(value) == 'table' then return not value.err:find('^WRONGTYPE') and redis.call('GET', key) or nil end
  return not value and '' or not value:find(('%d'):rep(format[2] + 1)) and value:match(format[1]) or nil
end

if operation == 'export' then
  local page, counters, marks = redis.call('SCAN', ARGV[3], 'MATCH', ARGV[4], 'COUNT', 200), {}, {}
  for _, key in ipairs(page[2]) do
    local format = key:find('#fence$') and COUNTER or key:find('#done$') and MARK
    local value = format and text(key, format)
    if format and not value then return { err = 'FORMAT ' .. key } end
    if format == COUNTER then
      counters[#counters + 1] = value
    elseif format == MARK then
      local n = #marks
      marks[n + 1], marks[n + 2], marks[n + 3] = key, value, redis.call('PTTL', key)
    end
  end
  return { page[1], counters, marks, redis.call('TIME')[1] }
end

local function its_end(mark) return tonumber(mark:match('^(%d+):') or 0) end
local may_evict = not redis.call('INFO', 'memory'):find('maxmemory_policy:noeviction', 1, true)
for i = 3, #ARGV, 3 do
  local stored = text(ARGV[i], MARK)
  if not stored then return { err = 'FORMAT ' .. ARGV[i] } end
  local is_later = its_end(stored) < its_end(ARGV[i + 1])
  if may_evict then
    redis.call('SET', ARGV[i], (is_later or stored == '') and ARGV[i + 1] or stored)
  elseif is_later then
    redis.call('SET', ARGV[i], ARGV[i + 1], 'PX', ARGV[i + 2])
  end
end
return {}
