-- The queue of a lock's waiters (W2, W5, W6). busy.lua has its constants, and lock.lua calls it. docs/reference/formats.md has the format.
--
-- In Lua, a queue is a table of the lock's `key`, the texts of its `turns` and `entries`, and `is_changed`. Entries have a fixed width and
-- are sorted by arrival, so no operation parses more than a few. An entry's index is the number of older entries.
--
-- Nothing here may fail a request. So errors of commands are ignored, and fields that are no numbers get defaults.

local MOST_WOKEN = 8

-- Returns the lock's queue. Returns nothing if the value may not be read, or has another format.
local function read_queue(key)
  local value = try('GET', key .. QUEUE) or '1;'
  if type(value) ~= 'string' then return end
  local turns, start = value:match('^1([ %x]*);()')
  if turns and (#value - start + 1) % WIDTH == 0 then return { key = key, turns = turns, entries = sub(value, start), is_changed = false } end
end

-- Stores the queue if it has changed. Returns whether the node has it.
local function write_queue(queue)
  if not queue.is_changed then return true end
  if queue.entries == '' then return not failed(try('DEL', queue.key .. QUEUE)) end
  return not failed(try('SET', queue.key .. QUEUE, '1' .. queue.turns .. ';' .. queue.entries, 'PX', QUEUE_LIFE))
end

local function entry_at(queue, index) return sub(queue.entries, index * WIDTH + 1, index * WIDTH + WIDTH) end

-- Returns the index of the entry that has the same ID as `entry`, if there is one.
local function index_of(queue, entry)
  local place = queue.entries:find(sub(entry, 1, ID_WIDTH), 1, true)
  return place and math.floor(place / WIDTH)
end

-- Returns how many entries are older. The ID decides between equal arrivals.
local function count_older(queue, entry)
  local low, high, arrival = 0, #queue.entries / WIDTH, sub(entry, 18, 33)
  while low < high do
    local middle = math.floor((low + high) / 2)
    local other = sub(queue.entries, middle * WIDTH + 18, middle * WIDTH + 33)
    if other < arrival or other == arrival and entry_at(queue, middle) < entry then low = middle + 1 else high = middle end
  end
  return low
end

local function end_turn(queue, entry)
  local place = queue.turns:find(sub(entry, 1, ID_WIDTH), 1, true)
  if place then queue.turns, queue.is_changed = sub(queue.turns, 1, place - 1) .. sub(queue.turns, place + TURN_WIDTH), true end
end

local function remove_at(queue, index)
  end_turn(queue, entry_at(queue, index))
  local younger = sub(queue.entries, index * WIDTH + WIDTH + 1)
  queue.entries, queue.is_changed = index == 0 and younger or sub(queue.entries, 1, index * WIDTH) .. younger, true
end

-- Puts the entry in the place of its client's earlier one, and ends that client's turn. Returns its index.
local function put(queue, entry)
  local index = index_of(queue, entry)
  if index and entry_at(queue, index) == entry then
    end_turn(queue, entry)
    return index
  end
  if index then remove_at(queue, index) end
  index = count_older(queue, entry)
  if index < MOST_WAITERS then
    local younger = sub(queue.entries, index * WIDTH + 1, (MOST_WAITERS - 1) * WIDTH)
    queue.entries, queue.is_changed = sub(queue.entries, 1, index * WIDTH) .. entry .. younger, true
  end
  return index
end

-- Publishes a message in the inbox of the entry's client. Returns the number of subscribers, or an error.
local function publish_to(entry, message)
  return try('PUBLISH', sub(KEYS[last], 1, -#'#node' - 1) .. sub(entry, 2, 11) .. '#client' .. channel, message)
end

-- Sends a wake-up to an entry. If its client is known to be gone, drops the entry and returns false.
local function tell(queue, index, letter, number)
  local entry = entry_at(queue, index)
  if publish_to(entry, letter .. sub(entry, 12, ID_WIDTH) .. ('%03d'):format(number)) ~= 0 or sub(entry, -1) ~= '+' then return true end
  remove_at(queue, index)
  return false
end

-- Tells the entry at `index` and the youngest one to ask after `delay`.
local function tell_backups(queue, index, delay)
  while index < #queue.entries / WIDTH and not tell(queue, index, 'b', delay) do end
  while index + 1 < #queue.entries / WIDTH and not tell(queue, #queue.entries / WIDTH - 1, 'b', delay) do end
end

-- Returns the numbers of the permits that are free for this entry. Returns nothing if the entry is not for a permit.
local function free_permits(entry, group)
  if sub(entry, 34, 34) ~= 'p' then return end
  local taken, free = {}, {}
  for number in group:gmatch(':(%d+)/') do taken[number + 0] = true end
  for number = 0, tonumber(entry:match('^%x%x', 35) or '0', 16) do
    if not taken[number] then free[#free + 1] = number end
  end
  return free
end

-- Returns whether the entry at this index must leave a free lock to older ones. `free` is the result of `free_permits`.
local function must_yield(queue, index, entry, free)
  if not free then
    -- The letter of a writer occurs nowhere else in an entry.
    return index > 0 and (sub(entry, 34, 34) ~= 'r' or (queue.entries:find('w', 1, true) or math.huge) <= index * WIDTH)
  end
  if #free == 0 or index < #free then return false end
  -- An older entry with a lower limit may have no use for any of these permits (B5).
  local rivals = 0
  for older = 0, index - 1 do
    if tonumber(queue.entries:match('^p(%x%x)', older * WIDTH + 34) or 'ff', 16) >= free[1] then rivals = rivals + 1 end
    if rivals == #free then return true end
  end
  return false
end

-- Returns the time left of a turn. A clock that was set back must not prolong the turn.
local function time_left(ends)
  local left = (tonumber(ends) or 0) - millis()
  return left > 0 and left <= LONGEST_TURN and left or 0
end

-- Drops the entries that have missed their turns. Returns their number.
local function drop_late(queue)
  local dropped = 0
  for turn in queue.turns:gmatch(' %x+') do
    if time_left(sub(turn, 18, 30)) == 0 then
      local index = index_of(queue, turn)
      if index then remove_at(queue, index) else end_turn(queue, turn) end
      dropped = dropped + 1
    end
  end
  return dropped
end

-- Starts a turn for each of the first `most` entries that can be granted, and for `least` entries in any case. An entry that must yield is
-- only told to ask, because a woken writer may bypass the queue. Returns the index behind the last entry with a turn, and the time until
-- all these turns have ended.
local function start_turns(queue, least, most)
  local value = try('GET', queue.key)
  local group = not value and '' or read_group(value)
  -- Beside readers, a writer needs its turn only to reserve the lock (B7).
  if not group or has_share(group, 'r') and has_share(group, 'w') then return 0, 0 end
  local ends, offered, free_by_kind = {}, {}, {}
  for turn in queue.turns:gmatch(' %x+') do ends[sub(turn, 1, ID_WIDTH)], offered[tonumber(turn:match('%d%d%d$') or 0)] = sub(turn, 18, 30), true end
  local index, behind, longest, started = 0, 0, 0, {}
  while index < math.min(#queue.entries / WIDTH, most) do
    local entry = entry_at(queue, index)
    local id, kind = sub(entry, 1, ID_WIDTH), sub(entry, 34, 36)
    free_by_kind[kind] = free_by_kind[kind] or free_permits(entry, group)
    local free = free_by_kind[kind]
    local yields = must_yield(queue, index, entry, free)
    if yields and index >= least then break end
    if free and #free == 0 then
      index = index + 1
    elseif ends[id] then
      index, behind, longest = index + 1, index + 1, math.max(longest, time_left(ends[id]))
    else
      -- Woken clients should ask for different permits.
      local choice = 1
      while free and choice < #free and offered[free[choice]] do choice = choice + 1 end
      local permit, length = free and free[choice] or 0, 10 * (entry:match('^%d%d', 37) or 5)
      if tell(queue, index, yields and 'b' or 'n', yields and 0 or permit) then
        started[#started + 1], offered[permit] = id .. ('%013.0f%03d'):format(millis() + length, permit), true
        index, behind, longest = index + 1, index + 1, math.max(longest, length)
      end
    end
  end
  if #started > 0 then queue.turns, queue.is_changed = queue.turns .. table.concat(started), true end
  return behind, longest
end

-- Makes a deletion's change to the queue, as lock.lua describes it, and wakes whoever is next. Returns after how many ms the caller must check
-- the turn, or zero if it need not. Returns nothing if nobody waits. With `has_expiry_changed`, waiters may be asleep until an
-- expiry that is gone.
local function advance(queue, change, entry, has_expiry_changed)
  local index, needs_backups = entry ~= '' and index_of(queue, entry), has_expiry_changed or change == 'y'
  -- A waiter at either end may have been the only one to know the holder's expiry, unless its turn has told the backups.
  local is_at_end = index == 0 or index == #queue.entries / WIDTH - 1
  if is_at_end and not queue.turns:find(sub(entry, 1, ID_WIDTH), 1, true) then needs_backups = true end
  if change == 'b' then
    -- Only the oldest entry is woken. On a node that has missed the holder's key, each woken entry gives back, too.
    if put(queue, entry) > 0 then start_turns(queue, 0, 1) end
    if has_expiry_changed then tell_backups(queue, 1, SHORTEST_TURN) end
    write_queue(queue)
    return
  elseif change == 'u' or change == 'h' and queue.entries ~= '' then
    put(queue, entry)
  elseif index and sub(entry_at(queue, index), 1, 33) == sub(entry, 1, 33) then
    -- With another arrival, the entry is a later task's.
    remove_at(queue, index)
  end
  local dropped, woken, delay = drop_late(queue), 0, 0
  if queue.entries ~= '' and change ~= 'y' and (change ~= 'c' or dropped > 0) then
    -- Turns differ in length, so others of the same batch may still be running.
    local least = dropped > 0 and math.min(2 * dropped + #queue.turns / TURN_WIDTH, MOST_WOKEN) or 0
    woken, delay = start_turns(queue, least, MOST_WAITERS)
  end
  if woken > 0 or needs_backups then tell_backups(queue, woken, woken > 0 and delay or SHORTEST_TURN) end
  local is_written = write_queue(queue)
  if queue.entries ~= '' then return is_written and #queue.entries / WIDTH > woken + 2 and delay or 0 end
end

-- Returns the refusal of a lock that is kept for older waiters: {ms until the first running turn ends, no holder}.
local function kept_for_others(queue)
  local soonest
  for turn in queue.turns:gmatch(' %x+') do soonest = math.min(soonest or LONGEST_TURN, time_left(sub(turn, 18, 30))) end
  return { soonest or 0, '', is_free = true }
end

-- Makes a waiter's attempt (W2). `attempt` gets the queue's refusal, if any, and whether a reader may pass reservations.
-- Returns its answer. A refusal gets the waiter's place in front.
local function attempt_in_order(key, change, entry, attempt)
  local queue = read_queue(key)
  if not queue then return attempt() end
  local subscribers = change == 'e' and sub(entry, -1) == '?' and publish_to(entry, '')
  local is_counted = type(subscribers) == 'number' and subscribers > 0
  if is_counted then entry = sub(entry, 1, -2) .. '+' end
  local was_empty = queue.entries == ''
  local index = change == 'e' and put(queue, entry) or count_older(queue, entry)
  local group = sub(entry, 34, 34) == 'p' and read_group(try('GET', key)) or ''
  local yields = index > 0 and must_yield(queue, index, entry, free_permits(entry, group))
  -- A younger writer waits for this reader, so its reservation must not keep this reader out.
  local is_before_writer = not yields and sub(entry, 34, 34) == 'r' and queue.entries:find('w', 1, true)
  local result = attempt(yields and kept_for_others(queue), is_before_writer)
  local has_entry = change == 'e' and index < MOST_WAITERS
  if type(result) ~= 'table' or type(result[2]) ~= 'string' then
    if has_entry then remove_at(queue, index) end
    if not was_empty then write_queue(queue) end
    return result
  end
  local flags = (result.is_free and FREE or 0) + (index + 1 >= #queue.entries / WIDTH and LAST or 0) + (is_counted and COUNTED or 0)
  if not write_queue(queue) or has_entry and not queue.is_changed and failed(try('PEXPIRE', key .. QUEUE, QUEUE_LIFE)) then
    -- No turn would ever end on this node. If the node refuses all writes, the client must see that error.
    if result.is_free then return attempt() end
  elseif has_entry then
    flags = flags + STORED
  end
  return { 'q', index, flags, unpack(result) }
end
