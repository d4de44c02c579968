-- One step of the sweep, which removes stale lines from the backups that no new mark is written to (L7).
--
--   KEYS   the sweep's position; then consecutive backups, or none to ask where the step begins
--   ARGV   "full" if the node is at its memory limit; the number of the first of those backups
--
-- The position is "1 NEXT_BACKUP LAST_STEP_MS REWRITTEN". It is on the node, so that short-lived clients continue each other's work,
-- and the node's load does not depend on the number of clients. Errors are ignored: a read of the mark reports them.
--
-- Returns the number of the next backup if a step is due, but the call has not declared that backup first. Otherwise returns nothing.

-- A step blocks the server for a few milliseconds at most.
local BYTES_PER_STEP = 128 * 1024
-- The pause after a step that had work, and after one that had none.
local SHORT_PAUSE_MS, LONG_PAUSE_MS = 250, 5000

local stored, is_full = require('stored'), ARGV[1] == 'full'
local position, failure = stored.read_string(KEYS[1])
local number, last_step, last_rewritten = (position or '1 0 0 0'):match('^1 (%d%d?%d?%d?) (%d+) (%d+)$')
if failure or not number then return end
local now, pause = stored.node_millis(), (is_full or last_rewritten ~= '0') and SHORT_PAUSE_MS or LONG_PAUSE_MS
if math.abs(now - last_step) < pause then return end
if number ~= ARGV[2] then return tonumber(number) end
-- A full server refuses a script's SET only before the script's first write, and always allows DEL.
if is_full and stored.failure_of('DEL', KEYS[1]) then return end

local backups, bytes, rewritten = require('backup'), 0, 0
for i = 2, #KEYS do
  local backup = backups.read(KEYS[i])
  number = (number + 1) % LIMIT_BACKUP_KEYS
  if backup then
    -- On a full node, a single stale line is worth a rewrite.
    local is_due = backups.needs_rewrite(backup) or is_full and backup.lines > backup.copies
    if is_due and not backups.rewrite(backup) then rewritten = rewritten + 1 end
    bytes = bytes + backup.bytes_read
  end
  if bytes >= BYTES_PER_STEP then break end
end
redis.pcall('SET', KEYS[1], ('1 %d %.0f %d'):format(number, now, rewritten))
