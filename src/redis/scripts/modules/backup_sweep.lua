-- Removes stale lines from the backups that no new mark is written to (L7).
--
-- The sweep's position is on the node, as "1 NEXT_BACKUP LAST_STEP_MS REWRITTEN". So short-lived clients continue each other's work,
-- and the node's load does not depend on the number of clients. Errors are ignored: a read of the mark reports them.

local stored = require('stored')

-- As in marks.rs.
local BACKUPS = 1024
-- A step blocks the server for a few milliseconds at most.
local BACKUPS_PER_STEP, BYTES_PER_STEP = 64, 128 * 1024
-- The pause after a step that had work, and after one that had none.
local SHORT_PAUSE_MS, LONG_PAUSE_MS = 250, 5000

-- Sweeps the next backups, unless the last step was too recent. On a full node, a single stale line is worth a rewrite.
local function step(prefix, now, is_full)
  local key = prefix .. '#sweep#views'
  local position, failure = stored.read_string(key)
  local number, last_step, last_rewritten = (position or '1 0 0 0'):match('^1 (%d%d?%d?%d?) (%d+) (%d+)$')
  if failure or not number then return end
  local pause = (is_full or last_rewritten ~= '0') and SHORT_PAUSE_MS or LONG_PAUSE_MS
  if math.abs(now - last_step) < pause then return end
  -- A full server refuses a script's SET only before the script's first write, and always allows DEL.
  if is_full and stored.failure_of('DEL', key) then return end

  local backups, bytes, rewritten = require('backup'), 0, 0
  for _ = 1, BACKUPS_PER_STEP do
    local backup = backups.read(prefix .. '#marks:' .. number .. '#views')
    number = (number + 1) % BACKUPS
    if backup then
      local is_due = backups.needs_rewrite(backup) or is_full and backup.lines > backup.copies
      if is_due and not backups.rewrite(backup) then rewritten = rewritten + 1 end
      bytes = bytes + backup.bytes_read
    end
    if bytes >= BYTES_PER_STEP then break end
  end
  redis.pcall('SET', key, ('1 %d %.0f %d'):format(number, now, rewritten))
end

return { step = step }
