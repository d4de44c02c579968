-- Reads and stores completion marks, which record that scheduled work is done (L5 to L7).
--
-- A mark's key always has an expiry, so a volatile-* policy can evict the key. A node that may evict therefore keeps a copy in a backup:
-- a key without an expiry, whose value is "1", and "\nEXPIRES_MS VALUE KEY" for each mark. marks.rs chooses a mark's backup.
--
-- Errors are returned as text. Data that cannot be parsed is left unchanged: the error is "FORMAT" and the key.

local function node_millis()
  local time = redis.call('TIME')
  return time[1] * 1000 + math.floor(time[2] / 1000)
end

-- Returns a key's string, or false if there is no key. Returns nil and the error otherwise.
local function read_string(key)
  local value = redis.pcall('GET', key)
  if type(value) ~= 'table' then return value end
  return nil, value.err:find('^WRONGTYPE') and 'FORMAT ' .. key or value.err
end

-- Returns the copies that have not expired, by their marks' keys. Returns nil and the error otherwise.
local function read_backup(backup)
  local text, failure = read_string(backup)
  if not text then return not failure and {} or nil, failure end
  local copies, length, time, decoded = {}, 1, node_millis(), { ['%25'] = '%', ['%0A'] = '\n' }
  for expires, value, key in text:gmatch('\n(%d+) (%d+:%d+) ([^\n]+)') do
    length = length + 3 + #expires + #value + #key
    if expires + 0 > time then
      copies[(key:gsub('%%..', decoded))] = { value = value, expires = expires + 0, left = expires - time }
    end
  end
  if length ~= #text or text:sub(1, 1) ~= '1' then return nil, 'FORMAT ' .. backup end
  return copies
end

-- Returns the error, or nil. Expired copies were left out by read_backup, so each write removes them.
local function write_backup(backup, copies)
  local lines, encoded = { '1' }, { ['%'] = '%25', ['\n'] = '%0A' }
  for key, copy in pairs(copies) do
    lines[#lines + 1] = ('%.0f %s '):format(copy.expires, copy.value) .. key:gsub('[%%\n]', encoded)
  end
  local reply = #lines > 1 and redis.pcall('SET', backup, table.concat(lines, '\n')) or redis.pcall('DEL', backup)
  return type(reply) == 'table' and reply.err or nil
end

-- Returns a mark's value, and the ms that it has left (-1: no expiry); or false if there is no mark. Returns nil and the error otherwise.
-- Without `backup`, only the mark's own key is read.
local function read_mark(key, backup)
  local value, failure = read_string(key)
  if value then
    if not value:find('^%d+:%d+$') or value:find(('%d'):rep(16)) then return nil, 'FORMAT ' .. key end
    local left = redis.pcall('PTTL', key)
    if type(left) == 'table' then return nil, left.err end
    return value, left
  end
  if failure or not backup then return value, failure end
  local copies, why = read_backup(backup)
  if not copies then return nil, why end
  if not copies[key] then return false end
  return copies[key].value, copies[key].left
end

-- Stores a mark for `life` ms. Returns the error, or nil.
local function store_mark(key, backup, value, life, may_evict)
  local copies, failure = read_backup(backup)
  if not copies then return failure end
  local set = redis.pcall('SET', key, value, 'PX', ('%.0f'):format(life))
  if set.err then return set.err end
  -- If the eviction policy has changed, an old copy may exist. Remove it, or it could outlive the new mark.
  if not may_evict and not copies[key] then return end
  copies[key] = may_evict and { value = value, expires = node_millis() + life } or nil
  return write_backup(backup, copies)
end

-- For a key that SCAN has returned: appends key, value and ms left to `found` for its mark, or for each evicted mark in a backup.
-- Takes only marks whose keys pass `is_wanted`. Returns the error, or nil.
local function collect_marks(key, is_wanted, found)
  local marks = {}
  if key:find('#done$') and is_wanted(key) then
    local value, left = read_mark(key)
    if value == nil then return left end
    marks[key] = value and { value = value, left = left } or nil
  elseif key:find('#marks:%d+#views$') then
    local copies, failure = read_backup(key)
    if not copies then return failure end
    for name, copy in pairs(copies) do
      if is_wanted(name) and redis.call('PTTL', name) == -2 then marks[name] = copy end
    end
  end
  for name, mark in pairs(marks) do
    local n = #found
    found[n + 1], found[n + 2], found[n + 3] = name, mark.value, mark.left
  end
end

return { read = read_mark, store = store_mark, collect = collect_marks, read_string = read_string, read_backup = read_backup,
  write_backup = write_backup }
