-- What follows a deletion: its change of the queue, and the handover to the next waiter (W5, W6). Start at the last function.
--
-- A woken waiter may be dead or stopped. So the node also tells two *backups*, the next waiter and the youngest, to ask after the turn.

local queues = require('queue')

-- Removes the parked request if it is the owner's own, which must never run after its owner has given up (P6). Returns another owner's.
local function remove_own_parked(request)
  local key = request.key .. SUFFIX_PARKED
  local parked = redis.pcall('GET', key)
  if not parked or parked.err then return end
  -- The value contains its owner's token.
  if not parked:find(request.token, 1, true) then return parked end
  redis.pcall('DEL', key)
end

-- Stores or removes the request's entry, which the queue may have at `index`. Returns whether the backups must learn of that.
local function change_entry(request, queue, index)
  local stores = request.change == QUEUE_UPDATE
  if request.change == QUEUE_STORE_IF_OTHERS_WAIT then stores = queue.length > 0 end
  -- Most holders have left the queue with their grant.
  if not stores and not index then return false end
  local entry = queues.decode_entry(request.bytes, request.entry_start)
  -- The oldest and the youngest waiter watch the holder's expiry. If either changes, the new backups must ask for that expiry, unless
  -- this waiter's turn has told them already.
  local is_at_end = index == 0 or index == queue.length - 1
  local needs_backups = is_at_end and not queue.turns:find(entry.id, 1, true)
  if stores then
    queues.put(request, queue, entry)
  else
    -- With another arrival, the stored entry belongs to a later task of the client.
    local _, _, stored_arrival = queues.head_at(queue.entries, index)
    if stored_arrival == entry.arrival then queues.remove(queue, index, entry.id) end
  end
  return needs_backups
end

-- Follows a deletion, which has succeeded if `is_done`. `stored_queue` is the reply to the GET of the queue. Returns after how many ms the
-- caller must check for missed turns, or zero if it need not. Returns nothing if nobody waits, and nobody was granted the lock.
return function(request, is_done, stored_queue)
  local BACKUPS, NO_CHECK = 2, 0
  local change = request.change
  -- Waiters sleep until the expiry that they were told. OP_KEEP moves that expiry, and OP_GIVE_BACK removes it. A failed attempt has an
  -- announcement in its `text` only if others may have taken that attempt for the holder.
  local has_changed_expiry = request.operation == OP_KEEP
  if request.operation == OP_GIVE_BACK then has_changed_expiry = request.text ~= '' end

  -- 1. Remove the owner's parked request. This comes first, because it must not depend on the key or the queue.
  local parked
  if request.removes_parked then parked = remove_own_parked(request) end

  -- 2. Find the client's entry. A late or repeated deletion changes nothing, except on a node that has refused the holder and so still
  -- has the holder's entry.
  local queue = queues.decode(request.key .. SUFFIX_QUEUE, stored_queue)
  if not queue then return end
  if change == QUEUE_RESTORE then
    if is_done then require('give_back')(request, queue, has_changed_expiry) end
    return
  end
  local index
  if request.entry_start then
    local entry_id = struct.unpack('<c17', request.bytes, request.entry_start)
    index = queues.find(queue, entry_id)
  end
  if not is_done and not index then return end

  -- 3. Store or remove that entry.
  local needs_backups = change_entry(request, queue, index)
  if change == QUEUE_LEAVE_AND_TELL_BACKUPS or has_changed_expiry then needs_backups = true end

  -- 4. Drop the waiters that have missed their turns (W6).
  local least_woken = 0
  if queue.turns ~= '' then least_woken = require('turns').drop_late(queue) end

  -- 5. Pass the lock on: execute the parked request, or else start the turns of the waiters that can be granted now.
  local passes_on = change ~= QUEUE_LEAVE_AND_TELL_BACKUPS
  if change == QUEUE_CHECK then passes_on = least_woken > 0 end
  local woken, turns_ms = 0, 0
  if passes_on and queue.length > 0 then
    if parked and request.executes_parked then
      local is_granted = require('parked')(request, queue, parked)
      if is_granted then
        queues.write(queue)
        return NO_CHECK
      end
    end
    woken, turns_ms = require('start_turns')(request, queue, least_woken, LIMIT_WAITERS)
  end

  -- 6. Tell the backups to ask after the turns, or soon if they may be waiting for the wrong time.
  local delay_ms
  if woken > 0 then delay_ms = turns_ms elseif needs_backups then delay_ms = LIMIT_SHORTEST_TURN_MS end
  if delay_ms and queue.length > woken then
    local next_delay_ms = delay_ms
    -- The next waiter asks at once, so that its request is parked when the woken waiter releases the lock (P5).
    if woken == 1 and request.executes_parked then next_delay_ms = 0 end
    require('wake_ups').tell_backups(request, queue, woken, next_delay_ms, delay_ms)
  end

  -- 7. Store the queue. If some waiters have been told nothing, the caller checks for missed turns on their behalf (W6).
  local is_written = queues.write(queue)
  if queue.length == 0 then return end
  local has_untold_waiters = queue.length > woken + BACKUPS
  if is_written and has_untold_waiters then return turns_ms end
  return NO_CHECK
end
