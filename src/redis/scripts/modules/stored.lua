-- Reads the node's clock and its strings, for the modules that report errors as text.

local function node_millis()
  local time = redis.call('TIME')
  return time[1] * 1000 + math.floor(time[2] / 1000)
end

-- Returns a key's string, or false if there is no key. Returns nil and the error otherwise: "FORMAT" and the key for another type.
local function read_string(key)
  local value = redis.pcall('GET', key)
  if type(value) ~= 'table' then return value end
  if value.err:find('^WRONGTYPE') then return nil, ERROR_FORMAT .. ' ' .. key end
  return nil, value.err
end

-- Runs a command, and returns its error, or nil.
local function failure_of(...)
  local reply = redis.pcall(...)
  if type(reply) == 'table' then return reply.err end
  return nil
end

return { node_millis = node_millis, read_string = read_string, failure_of = failure_of }
