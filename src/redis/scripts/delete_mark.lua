-- Deletes a completion mark and its backup copy (L7).
--
--   KEYS   the mark; its backup
--
-- Returns 1 if there was a mark, and 0 if not.

local backups = require('backup')
local value, failure = require('marks').read(KEYS[1], KEYS[2])
if value == nil then return { err = failure } end
local backup, why = backups.read(KEYS[2])
if backup and backups.find(backup, KEYS[1]) then why = backups.remove(backup, KEYS[1]) end
if why then return { err = why } end
redis.call('DEL', KEYS[1])
return value and 1 or 0
