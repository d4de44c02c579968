-- Reads and writes what a change of the set of nodes needs (N).
--
--   KEYS   the node's record; the lists of nodes in use
--   ARGV   the 34 characters that the record begins with; the operation; its arguments
--
--   state    Takes nothing, or the state that was read and a new one. The state is all behind the record's first line. Returns the
--            state as it is now, the time in microseconds, and the ms until all registrations have ended.
--   export   Takes a cursor and a pattern. Returns the next cursor, the counters, and the marks as key, value, ms to live.
--   import   Takes marks in that form. A stored mark that ends as late stays.
--
-- Returns -4 if the node has another memory.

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

-- Returns the beginning of a string, or '' for other data. Fails if the key cannot be read: a counter must not be overlooked.
local function text(key)
  local value = redis.pcall('GET', key)
  if type(value) ~= 'table' then return (value or ''):sub(1, 40) end
  return value.err:find('^WRONGTYPE') and '' or redis.call('GET', key)
end

if operation == 'export' then
  local page, counters, marks = redis.call('SCAN', ARGV[3], 'MATCH', ARGV[4], 'COUNT', 200), {}, {}
  for _, key in ipairs(page[2]) do
    if key:find('#fence$') then
      counters[#counters + 1] = text(key)
    elseif key:find('#done$') then
      local n = #marks
      marks[n + 1], marks[n + 2], marks[n + 3] = key, text(key), redis.call('PTTL', key)
    end
  end
  return { page[1], counters, marks }
end

local function its_end(mark) return tonumber(mark:match('^(%d+):')) or 0 end
for i = 3, #ARGV, 3 do
  if its_end(text(ARGV[i])) < its_end(ARGV[i + 1]) then redis.call('SET', ARGV[i], ARGV[i + 1], 'PX', ARGV[i + 2]) end
end
return {}
