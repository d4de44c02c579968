-- The format of a lock's queue of waiters (docs/design/encodings.md), and its order.
--
-- In Lua, a queue keeps its `turns` and `entries` as text, so that no operation decodes more than a few. Entries have a fixed width, and
-- are sorted by arrival. An entry's index is the number of older entries.
-- A queue must never fail a request. So errors of commands are ignored, and fields that are no numbers get defaults.

-- The functions call each other through the module's table, because Lua allocates an object for each local that a function captures.
local queues

-- `id` is a blank, the client (10) and the client's number for its entry (6). `turn` is the length of its turns, in 10 ms.
-- `kind` is one of the KIND_ names, and `inbox` one of the INBOX_ names. `last_permit` is a semaphore's limit, less one.
local function decode_entry(bytes, start)
  local id, arrival, kind, last_permit, turn, inbox, behind = struct.unpack('<c17c16c1c2c2c1', bytes, start)
  local text = bytes:sub(start, behind - 1)
  return { text = text, id = id, arrival = arrival, kind = kind, last_permit = last_permit, turn = turn, inbox = inbox }
end

-- Returns the queue for the reply to GET. Returns nothing if the value may not be read, or has another format.
local function decode(key, value)
  if not value then return { key = key, turns = '', entries = '', length = 0, is_changed = false } end
  if value.err then return end
  local turns, start = value:match('^1([ %x]*);()')
  if not turns then return end
  local entries = value:sub(start)
  if #entries % WIDTH_ENTRY ~= 0 then return end
  return { key = key, turns = turns, entries = entries, length = #entries / WIDTH_ENTRY, is_changed = false }
end

-- Stores the queue if it has changed. With `renews`, an unchanged queue gets a new TTL. Returns whether the node has the queue.
local function write(queue, renews)
  -- Every waiter asks several times within this TTL.
  local TTL_MS = '60000'
  local reply
  if queue.is_changed and queue.length > 0 then
    reply = redis.pcall('SET', queue.key, '1' .. queue.turns .. ';' .. queue.entries, 'PX', TTL_MS)
  elseif queue.is_changed then
    reply = redis.pcall('DEL', queue.key)
  elseif renews then
    reply = redis.pcall('PEXPIRE', queue.key, TTL_MS)
  end
  return type(reply) ~= 'table' or not reply.err
end

local function entry_at(queue, index) return queues.decode_entry(queue.entries, index * WIDTH_ENTRY + 1) end

-- Returns the client, the client's number and the arrival of the entry at this index. That costs half as much as `entry_at`.
local function head_at(entries, index)
  local _, client, number, arrival = struct.unpack('<c1c10c6c16', entries, index * WIDTH_ENTRY + 1)
  return client, number, arrival
end

-- Returns the index of the first entry that contains the text, if any: an ID, or KIND_WRITER, which occurs nowhere else in an entry.
local function find(queue, text)
  local place = queue.entries:find(text, 1, true)
  return place and math.floor(place / WIDTH_ENTRY)
end

-- Returns how many entries are older. The ID decides between equal arrivals.
local function count_older(queue, entry)
  -- Most new entries are the youngest, so the search begins at that end.
  local low, high, middle = 0, queue.length, queue.length - 1
  while low < high do
    local _, _, arrival = queues.head_at(queue.entries, middle)
    local is_older = arrival < entry.arrival
    if arrival == entry.arrival then is_older = queues.entry_at(queue, middle).text < entry.text end
    if is_older then low = middle + 1 else high = middle end
    middle = math.floor((low + high) / 2)
  end
  return low
end

local function end_turn(queue, id)
  if queue.turns == '' then return end
  local TURN_WIDTH, place = 33, queue.turns:find(id, 1, true)
  if place then queue.turns, queue.is_changed = queue.turns:sub(1, place - 1) .. queue.turns:sub(place + TURN_WIDTH), true end
end

-- Removes the entry that has this index and ID, and its turn. With a `count`, removes that many entries, but no further turns.
local function remove(queue, index, id, count)
  queues.end_turn(queue, id)
  queue.entries = queue.entries:sub(1, index * WIDTH_ENTRY) .. queue.entries:sub((index + (count or 1)) * WIDTH_ENTRY + 1)
  queue.length, queue.is_changed = #queue.entries / WIDTH_ENTRY, true
end

-- Puts the entry in the place of its earlier version, and ends its turn. Returns its index, and whether the queue had room.
local function put(request, queue, entry)
  if queue.length == 0 then
    queue.entries, queue.length, queue.is_changed = entry.text, 1, true
    return 0, true
  end
  local index = queues.find(queue, entry.id)
  if index and queue.entries:find(entry.text, 1, true) then
    queues.end_turn(queue, entry.id)
    return index, index < LIMIT_WAITERS
  end
  if index then queues.remove(queue, index, entry.id) end
  index = queues.count_older(queue, entry)
  if index >= LIMIT_WAITERS then return index, false end
  if queue.length >= LIMIT_WAITERS then
    -- The youngest entry is pushed out. Its client must ask again, or it would wait for a wake-up that cannot come (W4).
    require('wake_ups').wake(request, queue, LIMIT_WAITERS - 1, WAKE_BACKUP, 0)
  end
  local younger = queue.entries:sub(index * WIDTH_ENTRY + 1, (LIMIT_WAITERS - 1) * WIDTH_ENTRY)
  queue.entries = queue.entries:sub(1, index * WIDTH_ENTRY) .. entry.text .. younger
  queue.length, queue.is_changed = #queue.entries / WIDTH_ENTRY, true
  return index, true
end

-- Returns whether the entry at this index must leave the lock to older entries (W2). A permit needs the lock's `group`, if any.
local function must_yield(queue, index, entry, group)
  if entry.kind == KIND_PERMIT then return require('permits').are_kept(queue, index, entry, group) end
  if entry.kind == KIND_READER then
    local first_writer = queues.find(queue, KIND_WRITER)
    return first_writer and first_writer < index
  end
  return index > 0
end

queues = { decode_entry = decode_entry, decode = decode, write = write, find = find, entry_at = entry_at, head_at = head_at,
  count_older = count_older, end_turn = end_turn, remove = remove, put = put, must_yield = must_yield }
return queues
