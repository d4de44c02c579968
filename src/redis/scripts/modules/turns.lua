-- A deletion's change of the queue, and the hand-over to the next waiters (W3, W5, W6, P2, P5). request.lua lists the changes.

local call, queues = require('call'), require('queue')
-- A wake-up says "your turn, for this permit" (TURN), or "ask after this many ms" (BACKUP).
local TURN, BACKUP, SHORTEST_TURN_MS = 'n', 'b', 50

-- W5: sends a wake-up to an entry. If its client is known to be gone, drops the entry and returns nothing. Otherwise returns true.
local function wake(request, queue, index, letter, digits)
  local client, number = queues.head_at(queue.entries, index)
  if call.tell(client, request.channel_suffix, letter .. number .. digits) ~= 0 then return true end
  local entry = queues.entry_at(queue, index)
  if entry.inbox ~= '+' then return true end
  queues.remove(queue, index, entry.id)
end

-- W5: tells the entry at `index` and the youngest one to ask after `delay`. If one is dropped, its neighbour takes its place.
-- P5: the entry at `index` asks at once if it `can_park`.
local function tell_backups(request, queue, index, delay, can_park)
  local digits = ('%03d'):format(delay)
  repeat until index >= queue.length or wake(request, queue, index, BACKUP, can_park and '000' or digits)
  repeat until index + 1 >= queue.length or wake(request, queue, queue.length - 1, BACKUP, digits)
end

-- W6: drops the entries that have missed their turns. Returns how many entries must be woken in any case: twice as many as were dropped.
local function drop_late(queue)
  local MOST_WOKEN, dropped, running = 8, 0, 0
  for id, turn in pairs(queues.decode_turns(queue, call.millis())) do
    if turn.left > 0 then
      running = running + 1
    else
      local index = queues.find(queue, id)
      if index then queues.remove(queue, index, id) else queues.end_turn(queue, id) end
      dropped = dropped + 1
    end
  end
  -- Turns differ in length, so others of the same batch may still be running.
  return dropped > 0 and math.min(2 * dropped + running, MOST_WOKEN) or 0
end

-- Returns the lock's group, which is empty if the lock is free. Returns nothing if no waiter has a use for a turn.
local function open_group(key)
  local holder = redis.pcall('GET', key)
  if not holder then return '' end
  local groups = require('group')
  local group = groups.read(holder)
  -- Beside readers, a writer needs its turn only to reserve the lock (B7).
  if group and not (groups.has(group, 'r') and groups.has(group, 'w')) then return group end
end

-- W5: starts a turn for each of the first `most` entries that can be granted, and for `least` entries in any case. Returns the index
-- behind the last entry with a turn, and the ms until all these turns have ended.
local function start_turns(request, queue, least, most)
  local group = request.has_deleted_key and '' or open_group(request.key)
  if not group then return 0, 0 end
  local now, running, offered = call.millis(), {}, {}
  if queue.turns ~= '' then
    running = queues.decode_turns(queue, now)
    for _, turn in pairs(running) do offered[turn.permit] = true end
  end
  local index, behind, longest = 0, 0, 0
  while index < queue.length and index < most do
    local entry, permit = queues.entry_at(queue, index), 0
    local yields = queues.must_yield(queue, index, entry, group)
    if yields and index >= least then break end
    if entry.kind == 'p' then permit = require('permits').to_offer(entry, group, offered) end
    if not permit then
      index = index + 1
    elseif running[entry.id] then
      index, behind, longest = index + 1, index + 1, math.max(longest, running[entry.id].left)
    -- An entry that must yield is only told to ask, because a woken writer may bypass the queue.
    elseif wake(request, queue, index, yields and BACKUP or TURN, ('%03d'):format(yields and 0 or permit)) then
      local length = entry.turn:find('%d%d') and 10 * entry.turn or SHORTEST_TURN_MS
      queues.start_turn(queue, entry.id, now + length, permit)
      index, behind, longest, offered[permit] = index + 1, index + 1, math.max(longest, length), true
    end
  end
  return behind, longest
end

-- Returns whether waiters may be asleep until an expiry that is gone. A failed attempt has an announcement if others may have taken
-- it for the holder.
local function has_changed_expiry(request) return request.operation == 'k' or request.operation == 'b' and request.text ~= '' end

-- W3: restores the entry, and wakes only the oldest. On a node that has missed the holder's key, each woken entry gives back, too.
local function give_back(request, queue)
  if queues.put(queue, request.entry) > 0 then start_turns(request, queue, 0, 1) end
  if has_changed_expiry(request) then tell_backups(request, queue, 1, SHORTEST_TURN_MS) end
  queues.write(queue)
end

-- Stores or removes the request's entry, which the queue may have at `index`. Returns whether the backups must learn of that.
local function change_entry(request, queue, index)
  local change, entry = request.change, request.entry
  -- A waiter at either end may have been the only one to know the holder's expiry, unless its turn has told the backups.
  local is_at_end = index == 0 or index == queue.length - 1
  local needs_backups = is_at_end and not queue.turns:find(entry.id, 1, true)
  if change == 'u' or change == 'h' and queue.length > 0 then
    queues.put(queue, entry)
  elseif index and queues.entry_at(queue, index).arrival == entry.arrival then
    -- With another arrival, the entry is a later task's.
    queues.remove(queue, index, entry.id)
  end
  return needs_backups
end

-- P2: grants the lock to the first entry, if the `parked` request is that entry's. Returns whether it has.
local function hand_over(request, queue, parked)
  local first = queue.length > 0 and queues.entry_at(queue, 0)
  if not (first and require('parked').execute(request, parked, first)) then return false end
  queues.remove(queue, 0, first.id)
  tell_backups(request, queue, 0, SHORTEST_TURN_MS, true)
  queues.write(queue)
  return true
end

-- Follows a deletion, which has succeeded if `is_done`. `parked` is another owner's parked request, if any. Returns after how many ms
-- the caller must check the turn, or zero if it need not. Returns nothing if nobody has waited.
return function(request, is_done, queue, parked)
  local change, entry = request.change, request.entry
  -- A node that has refused the holder still has its entry. Apart from that, a late or repeated deletion changes nothing.
  if not is_done and (not entry or change == 'b') then return end
  if change == 'b' then return give_back(request, queue) end
  local index = entry and queues.find(queue, entry.id)
  if not is_done and not index then return end
  local needs_backups = entry and change_entry(request, queue, index) or change == 'y' or has_changed_expiry(request)

  local least, woken, delay = queue.turns ~= '' and drop_late(queue) or 0, 0, 0
  local wakes = change ~= 'y' and (change ~= 'c' or least > 0)
  local hands_over = wakes and request.parking == 2
  if hands_over and parked and hand_over(request, queue, parked) then return 0 end
  if wakes and queue.length > 0 then woken, delay = start_turns(request, queue, least, queues.MOST_WAITERS) end
  if woken > 0 or needs_backups then
    tell_backups(request, queue, woken, woken > 0 and delay or SHORTEST_TURN_MS, hands_over and woken == 1)
  end
  local is_written = queues.write(queue)
  -- The caller checks if there are more waiters than the woken ones and the two backups (W6).
  if queue.length > 0 then return is_written and queue.length > woken + 2 and delay or 0 end
end
