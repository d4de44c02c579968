-- One node's side of a change of the node set: stores the consensus state, and copies counters and completion marks (N).
--
--   KEYS   the node's record; the lists of nodes in use; the operation's keys
--   ARGV   the 34 characters that the record begins with; the operation; its arguments
--
--   state    Takes nothing, or the state that was read and a new one. The state is the record after its first line. Returns the
--            state as it is now, the time in microseconds, and the ms until all registrations have ended.
--   export   Takes a cursor and a pattern. Returns the next cursor, the counter keys' values, the marks as key, value, ms to live
--            (-1: no expiry), the time in seconds, the keys of tables of counters, and the keys of the backups that it has not read.
--   backup   Takes the key of a backup. Returns its evicted marks, and the time in seconds.
--   read     Takes the key and the backup of each mark. Returns the marks that exist, and the time in seconds.
--   table    Takes the key of a table of counters, and returns its value. Several tables could exceed the size limit of one reply.
--   import   Takes the key and the backup of each mark. Its arguments are 1 if the node may evict, and each mark's value and ms to live.
--            A stored mark that ends no earlier stays.
--
-- Returns -4 if the server may have lost its keys. Fails with "FORMAT" and the key if a counter, a table or a mark cannot be parsed.

local marks, record, operation = require('marks'), redis.call('GET', KEYS[1]), ARGV[2]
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

local function any_key() return true end

if operation == 'export' then
  local page, counters, found, tables = redis.call('SCAN', ARGV[3], 'MATCH', ARGV[4], 'COUNT', 200), {}, {}, {}
  -- The evicted marks of all backups on a page could exceed the size limit of one reply.
  local max_entries, unread = 3000, {}
  for _, key in ipairs(page[2]) do
    local failure
    if #found >= max_entries and key:find('#marks:%d+#views$') then
      unread[#unread + 1] = key
    else
      failure = marks.collect(key, any_key, found)
    end
    if key:find('#fence$') then
      -- A counter that the user may not read is an error, too: skipping it could make fencing tokens go backwards.
      local counter
      counter, failure = require('stored').read_string(key)
      if counter and (not counter:find('^%-?%d+$') or counter:find(('%d'):rep(17))) then failure = 'FORMAT ' .. key end
      counters[#counters + 1] = counter or nil
    elseif key:find('#counters:1#views$') then
      tables[#tables + 1] = key
    end
    if failure then return { err = failure } end
  end
  return { page[1], counters, found, redis.call('TIME')[1], tables, unread }
end

if operation == 'backup' then
  local found = {}
  local failure = marks.collect(KEYS[3], any_key, found)
  return failure and { err = failure } or { found, redis.call('TIME')[1] }
end

if operation == 'read' then
  local found = {}
  for i = 3, #KEYS, 2 do
    local value, left = marks.read(KEYS[i], KEYS[i + 1])
    if value == nil then return { err = left } end
    if value then
      local n = #found
      found[n + 1], found[n + 2], found[n + 3] = KEYS[i], value, left
    end
  end
  return { found, redis.call('TIME')[1] }
end

if operation == 'table' then
  local cells, failure = require('stored').read_string(KEYS[3])
  return failure and { err = failure } or { cells or '' }
end

local function its_end(mark) return tonumber(mark:match('^(%d+):')) end
local may_evict = ARGV[3] == '1'
for i = 3, #KEYS, 2 do
  local key, backup, value, life = KEYS[i], KEYS[i + 1], ARGV[i + 1], ARGV[i + 2] + 0
  local stored, left = marks.read(key, backup)
  if stored == nil then return { err = left } end
  local failure
  if not stored or its_end(stored) < its_end(value) then
    failure = marks.store(key, backup, value, life, may_evict)
  elseif may_evict and left > 0 then
    -- The mark may have no backup copy, if an earlier version set it or the eviction policy has changed since.
    failure = marks.back_up(key, backup, stored, left)
  end
  if failure then return { err = failure } end
end
return {}
