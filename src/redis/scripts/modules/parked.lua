-- Executes a parked request for a release (P2 to P4). waiter.lua has stored the `value`: "1", the waiter's entry, the incarnation record,
-- a zero byte, the nonce, and the request without its change of the queue. Returns the TTL (ms) if the first entry has got the lock.

return function(release, parked_key, value, queue)
  local ENTRY_WIDTH = 39
  local call, guards, queues = require('call'), require('guards'), require('queue')
  local head = guards.record and '1' .. queue.entries:sub(1, ENTRY_WIDTH) .. guards.record .. '\0'
  if not head or value:sub(1, #head) ~= head then return false end
  -- A value that is too short raises an error, which must not fail the release.
  local is_readable, nonce, letter, token, text, start = pcall(struct.unpack, '<c16c1c36s', value, #head + 1)
  if not is_readable or letter ~= OP_ACQUIRE and letter ~= OP_SET then return false end
  local is_whole, request = pcall(require('request').decode, release.key, release.channel_suffix, value, letter, token, text, start)
  if not is_whole or guards.deadline(request) then return false end

  local client, number = queues.head_at(queue.entries, 0)
  local listeners = call.tell(client, release.channel_suffix, '')
  if type(listeners) ~= 'number' or listeners == 0 then return false end
  request.is_parked = true
  local counter = require('acquire')(request)
  if type(counter) ~= 'number' or counter < 0 then return false end
  redis.pcall('DEL', parked_key)
  call.tell(client, release.channel_suffix, WAKE_GRANT .. number .. nonce .. call.digits(counter))
  queues.remove(queue, 0, ' ' .. client .. number)
  return tonumber(text)
end
