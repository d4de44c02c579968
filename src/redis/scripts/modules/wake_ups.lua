-- Tells waiters through their inboxes when to ask: WAKE_TURN starts a turn, and WAKE_BACKUP asks for an attempt after some ms (W5).

local call, queues = require('call'), require('queue')

-- Sends a wake-up to the entry at `index`. `value` is a permit's number or a delay. Returns true, unless the client is known to be gone.
-- The entry is dropped then.
local function wake(request, queue, index, letter, value)
  local client, number = queues.head_at(queue.entries, index)
  local listeners = call.tell(client, request.channel_suffix, letter .. number .. ('%03d'):format(value))
  if listeners ~= 0 then return true end
  local entry = queues.entry_at(queue, index)
  if entry.inbox ~= INBOX_COUNTED then return true end
  queues.remove(queue, index, entry.id)
  return false
end

-- Tells two backups after how many ms to ask: the entry at `index`, and the youngest entry unless its delay is nil. If a backup is dropped,
-- its neighbour takes its place.
local function tell_backups(request, queue, index, next_delay_ms, youngest_delay_ms)
  while index < queue.length do
    local is_alive = wake(request, queue, index, WAKE_BACKUP, next_delay_ms)
    if is_alive then break end
  end
  while youngest_delay_ms and index < queue.length - 1 do
    local is_alive = wake(request, queue, queue.length - 1, WAKE_BACKUP, youngest_delay_ms)
    if is_alive then break end
  end
end

return { wake = wake, tell_backups = tell_backups }
