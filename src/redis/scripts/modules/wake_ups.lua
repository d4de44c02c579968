-- Tells waiters through their inboxes when to ask: WAKE_TURN starts a turn, and WAKE_BACKUP asks for an attempt after some ms.

local call, queues, SHORTEST_TURN_MS = require('call'), require('queue'), 50

-- W5: sends a wake-up to an entry. If its client is known to be gone, drops the entry and returns nothing. Otherwise returns true.
local function wake(request, queue, index, letter, digits)
  local client, number = queues.head_at(queue.entries, index)
  if call.tell(client, request.channel_suffix, letter .. number .. digits) ~= 0 then return true end
  local entry = queues.entry_at(queue, index)
  if entry.inbox ~= INBOX_COUNTED then return true end
  queues.remove(queue, index, entry.id)
end

-- W5: tells the entry at `index` and the youngest one to ask after `delay`, or the shortest turn. If one is dropped, its neighbour takes
-- its place. The entry at `index` asks at once if it `can_park` (P5).
local function tell_backups(request, queue, index, delay, can_park, spares_youngest)
  local digits = ('%03d'):format(delay or SHORTEST_TURN_MS)
  repeat until index >= queue.length or wake(request, queue, index, WAKE_BACKUP, can_park and '000' or digits)
  if spares_youngest then return end
  repeat until index + 1 >= queue.length or wake(request, queue, queue.length - 1, WAKE_BACKUP, digits)
end

return { wake = wake, tell_backups = tell_backups, SHORTEST_TURN_MS = SHORTEST_TURN_MS }
