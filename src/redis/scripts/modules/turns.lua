-- The turns of a lock's waiters: the times for which the node keeps a free lock for them (W5, W6).

local call, queues = require('call'), require('queue')

-- Returns the stored turns by their entries' IDs. Each has the ms that are `left` at the time `now`, and the `permit` that was offered.
local function decode_turns(queue, now)
  local ID_WIDTH, END_WIDTH, LONGEST_TURN_MS = 17, 13, 990
  local turns = {}
  for text in queue.turns:gmatch(' %x+') do
    local ends, permit = tonumber(text:sub(ID_WIDTH + 1, ID_WIDTH + END_WIDTH)), tonumber(text:sub(ID_WIDTH + END_WIDTH + 1))
    local left = math.max((ends or 0) - now, 0)
    -- A clock that was set back must not prolong the turn.
    turns[text:sub(1, ID_WIDTH)] = { left = left <= LONGEST_TURN_MS and left or 0, permit = permit or 0 }
  end
  return turns
end

-- W6: drops the entries that have missed their turns. Returns how many entries must be woken in any case: twice as many as were dropped.
local function drop_late(queue)
  local MOST_WOKEN, dropped, running = 8, 0, 0
  for id, turn in pairs(decode_turns(queue, call.millis())) do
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
  local wake_ups = require('wake_ups')
  local group = request.has_deleted_key and '' or open_group(request.key)
  if not group then return 0, 0 end
  local now, running, offered = call.millis(), {}, {}
  if queue.turns ~= '' then
    running = decode_turns(queue, now)
    for _, turn in pairs(running) do offered[turn.permit] = true end
  end
  local index, behind, longest = 0, 0, 0
  while index < queue.length and index < most do
    local entry, permit = queues.entry_at(queue, index), 0
    local yields = queues.must_yield(queue, index, entry, group)
    if yields and index >= least then break end
    if entry.kind == KIND_PERMIT then permit = require('permits').to_offer(entry, group, offered) end
    if not permit then
      index = index + 1
    elseif running[entry.id] then
      index, behind, longest = index + 1, index + 1, math.max(longest, running[entry.id].left)
    -- An entry that must yield is only told to ask, because a woken writer may bypass the queue.
    elseif wake_ups.wake(request, queue, index, yields and WAKE_BACKUP or WAKE_TURN, ('%03d'):format(yields and 0 or permit)) then
      local length = entry.turn:find('%d%d') and 10 * entry.turn or wake_ups.SHORTEST_TURN_MS
      queue.turns, queue.is_changed = queue.turns .. entry.id .. ('%013.0f%03d'):format(now + length, permit), true
      index, behind, longest, offered[permit] = index + 1, index + 1, math.max(longest, length), true
    end
  end
  return behind, longest
end

return { decode = decode_turns, drop_late = drop_late, start = start_turns }
