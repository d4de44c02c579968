-- Reads and stores completion marks, which record that scheduled work is done (L5 to L7).
--
-- A mark's key always has an expiry, so a volatile-* policy can evict the key. A node that may evict therefore keeps a copy in a backup
-- (backup.lua). marks.rs chooses a mark's backup.
--
-- Errors are returned as text. Data that cannot be parsed is left unchanged: the error is "FORMAT" and the key.

local stored, backups = require('stored'), require('backup')

-- Returns a mark's value, and the ms that it has left (-1: no expiry); or false if there is no mark. Returns nil and the error otherwise.
-- Without `backup_key`, only the mark's own key is read.
local function read_mark(key, backup_key)
  local value, failure = stored.read_string(key)
  if value then
    local is_mark = value:find(TEXT_MARK_PATTERN) and not value:find(('%d'):rep(LIMIT_MARK_DIGITS + 1))
    if not is_mark then return nil, ERROR_FORMAT .. ' ' .. key end
    local left = redis.pcall('PTTL', key)
    if type(left) == 'table' then return nil, left.err end
    return value, left
  end
  if failure or not backup_key then return value, failure end
  local backup, why = backups.read(backup_key)
  if not backup then return nil, why end
  return backups.find(backup, key)
end

-- Stores a mark for `life` ms. Returns the error, or nil.
local function store_mark(key, backup_key, value, life, may_evict)
  local backup, failure = backups.read(backup_key)
  if failure then return failure end
  failure = stored.failure_of('SET', key, value, 'PX', ('%.0f'):format(life))
  if failure then return failure end
  if may_evict then return backups.put(backup, key, value, life) end
  -- If the eviction policy has changed, an old copy may exist. Remove it, or it could outlive the new mark.
  return backups.remove(backup, key)
end

-- Gives a stored mark a copy, unless it has one. Returns the error, or nil.
local function back_up(key, backup_key, value, life)
  local backup, failure = backups.read(backup_key)
  if failure or backups.find(backup, key) == value then return failure end
  return backups.put(backup, key, value, life)
end

-- For a key that SCAN has returned: appends key, value and ms left to `found` for its mark, or for each evicted mark in a backup.
-- Takes only marks whose keys pass `is_wanted`. Returns the error, or nil.
local function collect_marks(key, is_wanted, found)
  local function add(name, value, left)
    local n = #found
    found[n + 1], found[n + 2], found[n + 3] = name, value, left
  end
  if key:find(SUFFIX_DONE .. '$') and is_wanted(key) then
    local value, left = read_mark(key)
    if value == nil then return left end
    if value then add(key, value, left) end
  elseif key:find(TEXT_BACKUP_INFIX .. '%d+' .. SUFFIX_VIEWS .. '$') then
    local backup, failure = backups.read(key)
    if not backup then return failure end
    for _, name in ipairs(backups.marks_in(backup)) do
      if is_wanted(name) and redis.call('PTTL', name) == -2 then add(name, backups.find(backup, name)) end
    end
  end
end

return { read = read_mark, store = store_mark, back_up = back_up, collect = collect_marks }
