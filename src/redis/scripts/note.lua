-- Stores or removes one owner's note on a lock (H7). docs/reference/formats.md has the format of a lock's notes.
--
--   KEYS   the lock; its notes
--   ARGV   the owner token; the note, or an empty string to remove it; for how many ms the node must keep it

local TOKEN_WIDTH, HEAD_WIDTH, MOST_BYTES = 36, 40, 65536
local key, owner, note = KEYS[2], ARGV[1], ARGV[2]
local own = note ~= '' and owner .. ('%04d'):format(#note) .. note or ''
local stored = redis.call('GET', key) or '1'
if stored:sub(1, 1) ~= '1' then return { err = 'FORMAT ' .. key } end

-- Another reader's or permit's note may need the longer life.
local life = ('%.0f'):format(math.max(tonumber(ARGV[3]), redis.call('PTTL', key)))
if own ~= '' and stored:find(own, 1, true) then return redis.call('PEXPIRE', key, life) end

-- Keep only the notes of the other holders. The owner's own key is not checked, because a repair may be about to set it.
local holders = redis.pcall('GET', KEYS[1])
local kept, place = { '1', own }, 2
while place <= #stored do
  local other, length = stored:sub(place, place + TOKEN_WIDTH - 1), stored:match('^%d%d%d%d', place + TOKEN_WIDTH)
  if not length then return { err = 'FORMAT ' .. key } end
  local behind = place + HEAD_WIDTH + length
  local is_holder = other ~= owner and type(holders) == 'string' and holders:find(other, 1, true)
  if is_holder then kept[#kept + 1] = stored:sub(place, behind - 1) end
  place = behind
end

local notes = table.concat(kept)
if #notes > MOST_BYTES then return { err = 'ERR the notes of one lock may have 64 KB in all' } end
if notes == '1' then return redis.call('DEL', key) end
return redis.call('SET', key, notes, 'PX', life)
