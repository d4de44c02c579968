-- What all requests of one call of the lock script share: the node's time, the keys' prefix, and helpers for commands.

local prefix, time = KEYS[#ARGV]:sub(1, -#SUFFIX_RECORD - 1), nil

-- Returns the node's time in microseconds. It is the same for a whole call.
local function micros()
  if not time then
    local reply = redis.call('TIME')
    time = reply[1] * 1000000 + reply[2]
  end
  return time
end

local function millis() return math.floor(micros() / 1000) end

-- Returns the text of a command's error, or a false value if the command has succeeded.
local function error_of(reply) return type(reply) == 'table' and reply.err end

-- Formats a whole number. Numbers stay below 2^53, so they are exact in Lua. But Lua's default format would round them.
local function digits(number)
  local size = number
  if number < 0 then size = -number end
  -- For a counter or a time, two integers cost half as much as '%.0f'. A single '%d' would overflow on a 32-bit server.
  if size >= 1e9 and size < 2 ^ 53 and size % 1 == 0 then return ('%d%09d'):format(number / 1e9, size % 1e9) end
  return ('%.0f'):format(number)
end

-- Publishes in a client's inbox, which is the channel that only this client subscribes to. Returns the number of subscribers, or an error.
local function tell(client, suffix, message) return redis.pcall('PUBLISH', prefix .. client .. SUFFIX_CLIENT .. suffix, message) end

-- `cells` caches the table of fencing counters, from its first read until a request changes a cell.
return { prefix = prefix, micros = micros, millis = millis, error_of = error_of, digits = digits, tell = tell, cells = nil }
