-- Parks a waiter's refused acquire, and executes it for a release (P1 to P6).
--
-- The value is "1", the waiter's entry, the incarnation record, a zero byte, and the request as its client has sent it.

local call, try = require('call'), redis.pcall
local SUFFIX = '#parked#views'

-- Returns what precedes the request. A release compares all of it (P2).
local function head(entry) return '1' .. entry.text .. require('guards').record .. '\0' end

-- Returns whether a release will follow that knows the queue. The version and the client ID of such an owner token begin with "7a7".
local function is_worth_waiting(refusal, is_free) return is_free or #refusal == 2 and refusal[2]:sub(15, 17) == '7a7' end

-- P1: parks the request of the entry at `index`, which is first or second. Returns whether it has.
local function park(request, queue, index, entry, refusal, is_free)
  local is_next = index == 0 or queue.turns:find(require('queue').entry_at(queue, 0).id, 1, true)
  if not (is_next and entry.inbox == '+' and is_worth_waiting(refusal, is_free)) then return false end
  return not try('SET', request.key .. SUFFIX, head(entry) .. request.bytes, 'PX', request.parked_ms).err
end

-- P6: removes the parked request of this deletion's owner. Returns the value if it is another owner's.
local function withdraw(deletion)
  local value = try('GET', deletion.key .. SUFFIX)
  if type(value) ~= 'string' then return end
  if not value:find(deletion.token, 1, true) then return value end
  try('DEL', deletion.key .. SUFFIX)
end

-- Returns the acquire in these bytes, or nothing. Raises an error if they are too short.
local function decode(release, bytes)
  local letter, token, text, start = struct.unpack('<c1c36s', bytes)
  local request = require('request').decode(release.key, release.channel_suffix, bytes, letter, token, text, start)
  return (letter == 'a' or letter == 's') and request.nonce and request
end

-- P2: executes the parked `value` if it belongs to the `first` entry, and tells its client. Returns whether the lock is granted.
local function execute(release, value, first)
  local guards = require('guards')
  local expected = type(guards.record) == 'string' and head(first)
  if not expected or value:sub(1, #expected) ~= expected then return false end
  local is_readable, request = pcall(decode, release, value:sub(#expected + 1))
  if not (is_readable and request) or guards.deadline(request) then return false end

  local client, number = require('queue').head_at(first.text, 0)
  local listeners = call.tell(client, release.channel_suffix, '')
  if type(listeners) ~= 'number' or listeners == 0 then return false end
  request.is_parked = true
  local counter = require('acquire')(request)
  if type(counter) ~= 'number' or counter < 0 then return false end
  try('DEL', release.key .. SUFFIX)
  call.tell(client, release.channel_suffix, 'h' .. number .. request.nonce .. call.digits(counter))
  return true
end

return { park = park, withdraw = withdraw, execute = execute }
