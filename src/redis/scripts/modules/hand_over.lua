-- A deletion's change of the queue, and the hand-over to the next waiter (W3, W5, P2, P6). names.rs lists the changes.

local queues = require('queue')

-- Stores or removes the request's entry, which the queue may have at `index`. Returns whether the backups must learn of that.
local function change_entry(change, entry, queue, index)
  -- A waiter at either end may have been the only one to know the holder's expiry, unless its turn has told the backups.
  local is_at_end = index == 0 or index == queue.length - 1
  local needs_backups = is_at_end and not queue.turns:find(entry.id, 1, true)
  if change == QUEUE_UPDATE or change == QUEUE_STORE_IF_OTHERS_WAIT and queue.length > 0 then
    queues.put(queue, entry)
  elseif index and queues.entry_at(queue, index).arrival == entry.arrival then
    -- With another arrival, the entry is a later task's.
    queues.remove(queue, index, entry.id)
  end
  return needs_backups
end

-- Follows a deletion, which has succeeded if `is_done`. `stored` is the reply to the GET of the queue. Returns after how many ms the
-- caller must check the turn, or zero if it need not. Returns nothing if nobody has waited.
return function(request, is_done, queue_key, stored)
  local parked_key = request.removes_parked and request.key .. SUFFIX_PARKED
  local parked = parked_key and redis.pcall('GET', parked_key)
  if parked and parked.err then parked = nil end
  -- P6: this comes first, because it must not depend on the key or the queue.
  if parked and parked:find(request.token, 1, true) then redis.pcall('DEL', parked_key) parked = nil end

  local queue, change = queues.decode(queue_key, stored), request.change
  local id = request.entry_start and struct.unpack('<c17', request.bytes, request.entry_start)
  -- A node that has refused the holder still has its entry. Apart from that, a late or repeated deletion changes nothing.
  if not queue or not is_done and (not id or change == QUEUE_RESTORE) then return end
  local index = id and queues.find(queue, id)
  if not is_done and not index then return end
  -- Most holders have left the queue with their grant, so their entries need no decoding.
  local entry = id and (index or change ~= QUEUE_LEAVE) and queues.decode_entry(request.bytes, request.entry_start)
  -- Waiters may be asleep until an expiry that is gone. A failed attempt has an announcement if others may have taken it for the holder.
  local has_changed_expiry = request.operation == OP_KEEP or request.operation == OP_GIVE_BACK and request.text ~= ''
  if change == QUEUE_RESTORE then
    -- W3: restore the entry, and wake only the oldest. On a node that has missed the holder's key, each woken entry gives back, too.
    if queues.put(queue, entry) > 0 then require('turns').start(request, queue, 0, 1) end
    if has_changed_expiry then require('wake_ups').tell_backups(request, queue, 1) end
    queues.write(queue)
    return
  end
  local needs_backups = entry and change_entry(change, entry, queue, index) or change == QUEUE_LEAVE_AND_TELL_BACKUPS or has_changed_expiry

  local least, woken, delay = queue.turns ~= '' and require('turns').drop_late(queue) or 0, 0, nil
  local wakes = queue.length > 0 and change ~= QUEUE_LEAVE_AND_TELL_BACKUPS and (change ~= QUEUE_CHECK or least > 0)
  local hands_over = wakes and request.executes_parked
  local granted_ms = hands_over and parked and require('parked')(request, parked_key, parked, queue)
  if wakes and not granted_ms then woken, delay = require('turns').start(request, queue, least, queues.MOST_WAITERS) end
  if queue.length > woken and (granted_ms or woken > 0 or needs_backups) then
    -- P5: each waiter asks within LONGEST_PAUSE of schedule.rs, and so learns of a later expiry in time.
    local LONGEST_PAUSE_MS = 16000
    local can_park, spares_youngest = granted_ms or hands_over and woken == 1, granted_ms and granted_ms > LONGEST_PAUSE_MS
    require('wake_ups').tell_backups(request, queue, woken, woken > 0 and delay or nil, can_park, spares_youngest)
  end
  local is_written = queues.write(queue)
  -- The caller checks if there are more waiters than the woken ones and the two backups (W6).
  if queue.length > 0 or granted_ms then return is_written and queue.length > woken + 2 and delay or 0 end
end
