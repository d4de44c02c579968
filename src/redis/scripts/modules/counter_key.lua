-- A lock's counter key, which counts where the lock's cell cannot, and which earlier versions read (F5, F7, F8).
-- counter.lua explains the numbers. Most grants need only the cell.

local call, counters = require('call'), require('counter')
local try, failed, digits = redis.pcall, call.failed, call.digits

-- Returns the text of an error. If the key's value caused it, the text is "FORMAT" and the key.
local function counter_error(key, reply)
  return (reply.err:find('not an integer') or reply.err:find('^WRONGTYPE')) and 'FORMAT ' .. key or reply.err
end

-- Returns a cell, or an error's text. Needs only the right +get. A user who may not read the table counts as earlier versions do.
-- But a parked request runs with another user's rights than its owner's (P3).
local function read_cell(cell, is_parked)
  local cells = call.cells or try('GET', counters.TABLE) or ''
  call.cells = cells
  if failed(cells) then return (is_parked or cells.err:find('^WRONGTYPE')) and counter_error(counters.TABLE, cells) or 0 end
  local value = 0
  for place = 8 * cell + 1, 8 * cell + 8 do value = value * 256 + (cells:byte(place) or 0) end
  return value % 2 ^ 53
end

-- Stores a cell's value in the counter key, whose PTTL is `left`. The key stays until the `clock` is well past the value.
-- Returns an error's text, or false.
local function store_copy(counter, left, value, clock)
  local DAY_MS = 86400000
  local lead = math.max(value - clock, 0) / 1000
  if left == -1 then return failed(try('SET', counter, digits(value))) end
  local life = math.max(left, lead + math.min(100 * lead, DAY_MS), 1)
  return failed(try('SET', counter, digits(value), 'PX', digits(life)))
end

-- Counts in the key instead of the cell. Returns the value, or an error's text. `retention` is the key's life, or zero for ever.
local function count_in_key(request, counter, left, step, least, time)
  local cell, retention = request.cell, request.retention
  if request.is_parked and request.in_table > 0 then return 'the table of counters cannot be written' end
  local shared = read_cell(cell, request.is_parked)
  if type(shared) == 'string' then return shared end
  local value = math.max(least, shared + step)
  if value - time >= counters.TEN_YEARS then return value end
  if retention == 0 or left == -1 then return failed(try('SET', counter, digits(value))) or value end
  local life = math.max(left, retention + (value - time) / 1000)
  return failed(try('SET', counter, digits(value), 'PX', digits(life))) or value
end

return { error = counter_error, read_cell = read_cell, store_copy = store_copy, count = count_in_key }
