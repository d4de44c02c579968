-- What all requests of one call of the lock script share: the node's time, the keys' prefix, and helpers for commands.

local prefix, time = KEYS[#ARGV]:sub(1, -#'#node' - 1), nil

-- Returns the node's time in microseconds. It is the same for a whole call.
local function micros()
  if not time then
    local reply = redis.call('TIME')
    time = reply[1] * 1000000 + reply[2]
  end
  return time
end

local function millis() return math.floor(micros() / 1000) end

-- Returns the text of a command's error, or false.
local function failed(reply) return type(reply) == 'table' and reply.err or false end

-- Numbers stay below 2^53, so they are exact in Lua. But Lua's default format would round them.
local function digits(number) return ('%.0f'):format(number) end

-- Publishes in a client's inbox. Returns the number of subscribers, or an error.
local function tell(client, suffix, message) return redis.pcall('PUBLISH', prefix .. client .. '#client' .. suffix, message) end

return { prefix = prefix, micros = micros, millis = millis, failed = failed, digits = digits, tell = tell }
