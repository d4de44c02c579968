-- Reads the turns that start_turns.lua has stored in a queue, and drops the waiters that have missed theirs (W6).

local call, queues = require('call'), require('queue')

-- Returns the stored turns by their entries' IDs. Each has the ms that are `left` at the time `now`, and the `permit` that was offered.
local function decode_turns(queue, now)
  local ID_WIDTH, END_WIDTH = 17, 13
  local turns = {}
  for text in queue.turns:gmatch(' %x+') do
    local ends, permit = tonumber(text:sub(ID_WIDTH + 1, ID_WIDTH + END_WIDTH)), tonumber(text:sub(ID_WIDTH + END_WIDTH + 1))
    local left = math.max((ends or 0) - now, 0)
    -- A clock that was set back must not prolong the turn.
    if left > LIMIT_LONGEST_TURN_MS then left = 0 end
    turns[text:sub(1, ID_WIDTH)] = { left = left, permit = permit or 0 }
  end
  return turns
end

-- Drops the entries that have missed their turns. Returns how many entries must be woken in any case: twice as many as were dropped, so
-- that a row of dead waiters costs only a few turns (W6).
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
  if dropped == 0 then return 0 end
  -- Turns differ in length, so others of the same batch may still be running.
  return math.min(2 * dropped + running, MOST_WOKEN)
end

-- Returns the ms until the first of the turns ends, or zero if there is none.
local function first_end(queue)
  local soonest
  for _, turn in pairs(decode_turns(queue, call.millis())) do soonest = math.min(soonest or turn.left, turn.left) end
  return soonest or 0
end

return { decode = decode_turns, drop_late = drop_late, first_end = first_end }
