-- Parks a waiter's refused acquire: the node keeps the request, so that the holder's release can execute it (P1). That saves a round trip
-- between two holders. parked.lua reads the stored value.

-- `is_free` says that the lock is only kept for an older waiter. Returns the request's nonce, or nothing if the request is not parked.
return function(request, queue, entry, index, refusal, is_free)
  -- Only the next holder parks: the first entry, or the second if the first has its turn.
  if index > 1 then return end
  if index == 1 and not queue.turns:find(require('queue').entry_at(queue, 0).id, 1, true) then return end

  -- Park only behind a writer whose release will read the queue. A refusal by readers or permits has a reason. The token of such a
  -- writer is a UUID of version 7, whose client ID begins with "a7" (H1).
  local holder, reason = refusal[2], refusal[3]
  local holder_uses_queue = not reason and holder:find('^%x+%-%x+%-7a7')
  if not is_free and not holder_uses_queue then return end

  local without_change = request.bytes:sub(1, request.entry_start - 2)
  local nonce, nonce_end = struct.unpack('<c16', request.bytes, request.entry_start + WIDTH_ENTRY)
  local ttl_ms = request.bytes:sub(nonce_end)
  local value = '1' .. entry.text .. require('guards').record .. '\0' .. nonce .. without_change
  local reply = redis.pcall('SET', request.key .. SUFFIX_PARKED, value, 'PX', ttl_ms)
  if not reply.err then return nonce end
end
