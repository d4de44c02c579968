-- The fast path for a busy exclusive lock: a release that wakes a writer, and the refusal of a writer that is in the queue or joins its
-- end. It follows short.lua, and obeys the same rules. queue.lua has the general code, whose functions take as long to allocate as this
-- path takes to run.

local WIDTH, ID_WIDTH, TURN_WIDTH, MOST_WAITERS = 39, 17, 33, 1024
-- In milliseconds. Every waiter asks several times within the queue's life.
local QUEUE_LIFE, SHORTEST_TURN, LONGEST_TURN = '60000', 50, 990
-- The flags of a waiter's place.
local STORED, LAST, FREE, COUNTED = 1, 2, 4, 8
-- The node's time in microseconds, which is the same for a whole call. `now` is set only once a request with a time window has read the
-- time, because the client expects no time in the reply to other requests.
local time_of_call, now

for i = 1, last - 1 do
  -- The first request that does not fit ends the loop, so that no request overtakes another.
  if not answer[i] then
    local key, request = KEYS[i], ARGV[i]
    local operation, token, text, _, rest = fields('<c1c36sd', request)
    -- The numbers of a fenced acquire have 56 more bytes.
    local start = operation == 'a' and rest + 56 or rest
    local change, entry = sub(request, start, start), sub(request, start + 1)
    local is_release = operation == 'r' and (change == 'l' or change == '')
    if not (is_release or operation == 'a' and change == 'e' and entry:find('^w00..%+', 34) and #stamp == 34) then break end
    local values = values_of_release or try('MGET', key, key .. QUEUE, KEYS[last])
    -- MGET reads a value of another type as a missing one.
    local holder, queue, record = values[1], values[2] or not values.err and (try('GET', key .. QUEUE) or '1;'), values[3]
    if type(queue) ~= 'string' then break end
    local turns, first = queue:match('^1([ %x]*);()')
    if not turns or (#queue - first + 1) % WIDTH ~= 0 or #turns ~= 0 and #turns ~= TURN_WIDTH then break end
    local id = sub(entry, 1, ID_WIDTH)
    local own, has_turn = entry ~= '' and queue:find(id, first, true), turns ~= '' and sub(turns, 1, ID_WIDTH) == id
    if not time_of_call then
      local time = redis.call('TIME')
      time_of_call = time[1] * 1000000 + time[2]
    end
    local time = math.floor(time_of_call / 1000)

    if is_release then
      if holder ~= token or own and sub(queue, first, first + 32) ~= sub(entry, 1, 33) or turns ~= '' and not (own and has_turn) then break end
      local entries = sub(queue, own and first + WIDTH or first)
      if entries:find('r', 1, true) or entries:find('p', 1, true) or type(try('DEL', key)) ~= 'number' then break end
      local listeners = text ~= '' and try('PUBLISH', key .. channel, text)
      local result, prefix = type(listeners) == 'number' and listeners > 0 and 1 or 0, sub(KEYS[last], 1, -#'#node' - 1)
      -- Wake the first entry, and tell the second and the last one.
      local told, length = 0, nil
      while told < 3 and told * WIDTH < #entries do
        local place = told < 2 and told * WIDTH or #entries - WIDTH
        local waiter = sub(entries, place + 1, place + WIDTH)
        if told == 0 then length = (waiter:match('^%d%d', 37) or '05') .. '0' end
        local message = (told == 0 and 'n' or 'b') .. sub(waiter, 12, ID_WIDTH) .. (told == 0 and '000' or length)
        if try('PUBLISH', prefix .. sub(waiter, 2, 11) .. '#client' .. channel, message) == 0 and sub(waiter, -1) == '+' then
          entries = sub(entries, 1, place) .. sub(entries, place + WIDTH + 1)
        else
          told = told + 1
        end
      end
      if entries == '' then
        try('DEL', key .. QUEUE)
        answer[i] = result
      else
        local value = '1' .. sub(entries, 1, ID_WIDTH) .. ('%013.0f000;'):format(time + length) .. entries
        local is_written = not try('SET', key .. QUEUE, value, 'PX', QUEUE_LIFE).err
        answer[i] = { result, is_written and #entries > 3 * WIDTH and length + 0 or 0 }
      end
    else
      local latest, earliest = fields('<dd', request, rest)
      local is_current = record and sub(record, 1, 34) == stamp and byte(record, -17) ~= 64
      if not is_current or time_of_call > latest or time_of_call < earliest or has_turn then break end
      local index = ((own or #queue + 1) - first) / WIDTH
      local is_in_place = own and index > 0 and index % 1 == 0 and sub(queue, own, own + WIDTH - 1) == entry
      local is_youngest = not own and index < MOST_WAITERS and (index == 0 or sub(queue, -22, -7) < sub(entry, 18, 33))
      local is_held = holder and #holder == 36 and holder ~= token
      local left = (is_in_place or is_youngest) and (is_held or not holder and index > 0) and try('PTTL', key)
      if type(left) ~= 'number' or not is_held and left ~= -2 then break end
      if own then
        if try('PEXPIRE', key .. QUEUE, QUEUE_LIFE) ~= 1 then break end
      elseif try('SET', key .. QUEUE, queue .. entry, 'PX', QUEUE_LIFE).err then
        break
      end
      if not is_held then
        left = (tonumber(sub(turns, 18, 30)) or 0) - time
        left = left > 0 and left <= LONGEST_TURN and left or 0
      end
      local flags = STORED + (own and own + WIDTH <= #queue and 0 or LAST) + (is_held and 0 or FREE)
      answer[i], now = { 'q', index, flags, left, holder or '' }, time_of_call
    end
    open = open - 1
  end
end

if open == 0 then
  answer[last] = now
  return answer
end
