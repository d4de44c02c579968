-- Lists one SCAN page of a lock's completion marks, without changing anything (L7).
--
--   KEYS   the lock
--   ARGV   the cursor; a pattern that matches the lock's marks and all backups
--
-- Returns the next cursor, and the marks as key, value, ms to live (-1: no expiry).

local function is_of_the_lock(key)
  local rest = key:sub(#KEYS[1] + 1)
  return key:sub(1, #KEYS[1]) == KEYS[1] and (rest == '#done' or rest:find('^#[^#]+#done#done$'))
end

local page, found = redis.call('SCAN', ARGV[1], 'MATCH', ARGV[2], 'COUNT', 200), {}
for _, key in ipairs(page[2]) do
  local failure = require('marks').collect(key, is_of_the_lock, found)
  if failure then return { err = failure } end
end
return { page[1], found }
