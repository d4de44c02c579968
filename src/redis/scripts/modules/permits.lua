-- The queue's rules for the waiters of a semaphore (W2, B10).

local queues, groups = require('queue'), require('group')

-- Returns nothing for a malformed field. `tonumber` would read "-1" as 2^64, and a loop up to that number would block the server.
local function last_permit_of(entry) return entry.last_permit:find('%x%x') and tonumber(entry.last_permit, 16) end

-- Returns the numbers of the permits that are free for this entry. A handover asks for each entry, so the last result is kept.
local known_value, known_limit, known_free
local function free_for(entry, group)
  group = group or groups.empty()
  if group.value == known_value and entry.last_permit == known_limit then return known_free end
  local taken, free = {}, {}
  for number in groups.taken_permits(group) do taken[tonumber(number)] = true end
  for number = 0, last_permit_of(entry) or 0 do
    if not taken[number] then free[#free + 1] = number end
  end
  known_value, known_limit, known_free = group.value, entry.last_permit, free
  return free
end

-- Returns whether older entries wait for all the permits that are free for this entry (W2).
local function are_kept(queue, index, entry, group)
  local free = free_for(entry, group)
  if #free == 0 or index < #free then return false end
  local rivals = 0
  for older = 0, index - 1 do
    local other = queues.entry_at(queue, older)
    -- An older entry with a lower limit may be unable to take any of these permits (B5).
    local last_permit = other.kind == KIND_PERMIT and last_permit_of(other)
    if not last_permit or last_permit >= free[1] then rivals = rivals + 1 end
    if rivals == #free then return true end
  end
  return false
end

-- Returns a free permit for this entry, if there is any. Woken clients should ask for different permits, or they would collide (B10).
local function to_offer(entry, group, offered)
  local free = free_for(entry, group)
  for _, permit in ipairs(free) do
    if not offered[permit] then return permit end
  end
  return free[#free]
end

return { are_kept = are_kept, to_offer = to_offer }
