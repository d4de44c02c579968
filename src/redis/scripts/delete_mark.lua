-- Deletes a completion mark and its backup copy (L7).
--
--   KEYS   the mark; its backup
--
-- Returns 1 if there was a mark, and 0 if not.

local marks = require('marks')
local value, failure = marks.read(KEYS[1], KEYS[2])
if value == nil then return { err = failure } end
local copies, why = marks.read_backup(KEYS[2])
if not copies then return { err = why } end
if copies[KEYS[1]] then
  copies[KEYS[1]] = nil
  why = marks.write_backup(KEYS[2], copies)
  if why then return { err = why } end
end
redis.call('DEL', KEYS[1])
return value and 1 or 0
